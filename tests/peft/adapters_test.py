"""Compares adapters that requests choose with PEFT's models, over HTTP, on tiny random models.

usage: adapters_test.py [FAMILY...] [--seed N] [--only REGEX] [--converter llama.cpp/convert_lora_to_gguf.py]

tools/hub_families.py has the families. Nothing is downloaded.
"""
import argparse
import contextlib
import copy
import json
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
import warnings
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import peft
import safetensors.torch
import tokenizers
import torch
import transformers
from peft.tuners.lora.variants import calculate_alora_offsets

ROOT = Path(__file__).resolve().parents[2]
sys.path[:0] = [str(ROOT / "tests" / "e2e"), str(ROOT / "tools")]
from cli_harness import BINARY  # noqa: E402
from support.launcher import READY, NotReady, Service  # noqa: E402
from support.models import family_folder  # noqa: E402
import make_hub_families  # noqa: E402

MAX_ERROR = 0.05  # Of any logprob, with float weights and f16 KV.
MIN_EFFECT = 4 * MAX_ERROR  # Of each mistake that the checks must notice.
BLOCK = 16
SPECIAL = ["<|endoftext|>", "<|im_start|>", "<|im_end|>"]
TEMPLATE = ("{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n{% endfor %}"
            "{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}")
# Random text never has these tokens. A search that never backs up misses CALL in 9, 9, 9, 8, 8.
CALL, ECHO = [9, 9, 8], [7, 7]
CHECKS = []


class Failure(Exception):
    pass


def expect(condition, message):
    if not condition:
        raise Failure(message)


def check(function):
    CHECKS.append(function)
    return function


def write_tokenizer(folder):
    letters = sorted(tokenizers.pre_tokenizers.ByteLevel.alphabet())
    words = SPECIAL + letters + ["th"]
    core = tokenizers.Tokenizer(tokenizers.models.BPE({word: i for i, word in enumerate(words)}, [("t", "h")]))
    core.pre_tokenizer = tokenizers.pre_tokenizers.ByteLevel(add_prefix_space=False)
    core.decoder = tokenizers.decoders.ByteLevel()
    core.add_special_tokens(SPECIAL)
    tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=core, eos_token=SPECIAL[2], chat_template=TEMPLATE)
    tokenizer.save_pretrained(folder)
    return tokenizer


class World:
    """A base and its adapters, as folders and as PEFT's models."""

    def __init__(self, args, family, folder):
        self.args, self.folder, self.base = args, folder, folder / "base"
        self.random = random.Random(f"{family} {args.seed}")
        torch.manual_seed(self.random.getrandbits(32))
        tokenizer, spec = write_tokenizer(self.base), make_hub_families.FAMILIES[family]
        self.vocab_size = family_folder.VOCAB = len(tokenizer)
        model = make_hub_families.build(spec, {})
        for name, tensor in model.named_parameters():
            mean, deviation = make_hub_families.mean_and_deviation(name, tensor, spec)
            tensor.copy_((mean + deviation * torch.randn(tensor.shape)).half().bfloat16())  # Exact in both formats.
        copy.deepcopy(model).bfloat16().save_pretrained(self.base)
        self.models = {"base": model}
        linear = [name for name, module in model.named_modules()
                  if isinstance(module, torch.nn.Linear) and not re.search("lm_head|visual|vision|router|experts", name)]
        attention = [name for name in linear if re.search(r"(\.[qv]|qkv)_proj$", name)]
        header = tokenizer("<|im_start|>assistant\n")["input_ids"]
        self.add("plain", r=8, lora_alpha=16, target_modules=linear)
        self.add("wide", r=40, lora_alpha=9, use_rslora=True, rank_pattern={"v_proj": 5}, target_modules=attention)
        for name, call in ("called", CALL), ("retrained", CALL), ("echo", ECHO), ("chat", header):
            self.add(name, r=16, lora_alpha=32, target_modules=linear, alora_invocation_tokens=call)

    def add(self, name, **settings):
        config = peft.LoraConfig(task_type="CAUSAL_LM", **settings)
        model = peft.get_peft_model(copy.deepcopy(self.models["base"]), config).eval()
        for layer in lora_layers(model):  # PEFT starts B at zero, which would prove nothing.
            a, b = layer.lora_A["default"].weight, layer.lora_B["default"].weight
            size = 0.4 * layer.base_layer.weight.std() / layer.scaling["default"]
            a.copy_(torch.randn(a.shape).bfloat16())  # So a server may keep the factors in BF16.
            b.copy_((torch.randn(b.shape) * size * len(a) ** -0.5).bfloat16())
        model.peft_config["default"].base_model_name_or_path = str(self.base)
        model.save_pretrained(self.folder / name, save_embedding_layers=False)
        self.models[name] = model

    def text(self, count):
        return [self.random.randrange(10, self.vocab_size) for _ in range(count)]

    def truth(self, name, prompt, answer=(), shift=0):
        """PEFT's logprobs after each token. As in its generate(), only the prompt can invoke an adapter."""
        model, tokens, more = self.models[name], torch.tensor([[*prompt, *answer]]), {}
        if name != "base" and model.peft_config["default"].alora_invocation_tokens:
            [offset] = calculate_alora_offsets(model.peft_config, "default", torch.tensor([prompt]))
            more = dict(alora_offsets=[offset and offset + len(answer) - shift])
        return model(input_ids=tokens, use_cache=False, **more).logits[0].log_softmax(-1)

    def error(self, name, prompt, reply):
        """The largest difference between a reply's logprobs and PEFT's."""
        truth = self.truth(name, prompt, reply["tokens"])
        rows = [*enumerate(reply["prompt_rows"]), *enumerate(reply["rows"], len(prompt) - 1)]
        return max(abs(value - truth[at, token].item()) for at, row in rows for token, value in row.items())

    def agree(self, name, prompt, reply, what=""):
        error = self.error(name, prompt, reply)
        expect(error <= MAX_ERROR, f"{what or name}: a logprob differs from PEFT's by {error:.3f}")
        return error

    def modules(self, *names, **paths):
        paths = {name: self.folder / name for name in names} | paths
        return ["--lora-modules", *(f"{name}={path}" for name, path in paths.items())]

    @contextlib.contextmanager
    def running(self, *words):
        environment = os.environ | dict(HOME=str(self.folder), XDG_CACHE_HOME=str(self.folder))
        with Service([BINARY, *words, "--port", 0], READY, env=environment) as service:
            server = Server(f"http://127.0.0.1:{service.port}")
            service.wait_for(lambda: server.send("/ready")[0] == 200, "/ready")
            yield server
            service.kill(signal.SIGTERM)

    def serving(self, *options, base=None, disk="off"):
        return self.running("serve", base or self.base, "--served-model-name", "base", "--threads", self.args.threads,
                            "--kv-disk", disk, "--kv-memory", "64M", "--store-wait-ms", 5000, *options)


def lora_layers(model):
    return [module for module in model.modules() if isinstance(module, peft.tuners.lora.LoraLayer)]


class Server:
    def __init__(self, url):
        self.url, self.opener = url, urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def send(self, path, body=None):
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, {"Content-Type": "application/json"})
        try:
            with self.opener.open(request, timeout=300) as reply:
                return reply.status, reply.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def ask(self, path, body=None):
        status, text = self.send(path, body)
        expect(status == 200, f"{path} gave {status}: {text[:160]}")
        return json.loads(text)

    def complete(self, model, prompt, **more):
        reply = self.ask("/v1/completions", dict(model=model, prompt=prompt, logprobs=5) | GREEDY | more)
        choice = reply["choices"][0]
        return dict(tokens=choice["token_ids"], cached=reply["usage"]["prompt_tokens_details"]["cached_tokens"],
                    rows=[{token_of(name): value for name, value in row.items()} for row in choice["logprobs"]["top_logprobs"]],
                    prompt_rows=[{int(token): entry["logprob"] for token, entry in row.items()}
                                 for row in (choice.get("prompt_logprobs") or [None])[1:]],
                    block=reply["kvasir"]["last_block"])


GREEDY = dict(max_tokens=8, temperature=0, ignore_eos=True, return_token_ids=True, return_tokens_as_token_ids=True,
              kvasir=True)


def token_of(name):
    return int(name.removeprefix("token_id:"))


def equal(one, other, what):
    expect((one["tokens"], one["rows"]) == (other["tokens"], other["rows"]), f"{what}: the bits differ")


def cached(reply, least, most, what):
    expect(least <= reply["cached"] <= most, f"{what}: {reply['cached']} cached tokens, not {least} to {most}")


@check
def PEFT_shows_each_mistake(w):
    prompt = w.text(37) + CALL + w.text(6)
    right = w.truth("called", prompt)
    expect(torch.equal(right[:37], w.truth("base", prompt)[:37]), "the rows before the invocation are not the base's")
    wrong = [w.truth("called", prompt, shift=1), w.truth("called", prompt, shift=-1), w.truth("base", prompt),
             w.truth("retrained", prompt)]
    effects = [(right - other).abs().max().item() for other in wrong]
    effects += [(w.truth(name, prompt) - wrong[2]).abs().max().item() for name in ("plain", "wide")]
    expect(min(effects) >= MIN_EFFECT, f"a mistake would go unnoticed: {effects}")
    own = w.models["called"].generate(input_ids=torch.tensor([prompt]), max_new_tokens=4, min_new_tokens=4, do_sample=False,
                                      output_logits=True, return_dict_in_generate=True)
    truth = w.truth("called", prompt, own.sequences[0, len(prompt):].tolist())[len(prompt) - 1:-1]
    expect((torch.cat(own.logits).log_softmax(-1) - truth).abs().max() < 0.002, "generate() disagrees with forward()")
    return f"the smallest moves a logprob by {min(effects):.2f}"


@check
def merged_adapters_agree(w):
    errors = []
    for name in "plain", "wide":
        with w.serving("--lora", w.folder / name) as server:
            prompt = w.text(50)
            errors.append(w.agree(name, prompt, server.complete("base", prompt, prompt_logprobs=5)))
    return f"largest error {max(errors):.4f}"


@check
def the_base_keeps_its_bits_and_block_names(w):
    prompt = w.text(50)
    for base in w.base, f"{w.base}:Q8_0", f"{w.base}:R8":
        with w.serving(base=base) as server:
            before = server.complete("base", prompt)
        with w.serving(*w.modules("plain", "called"), base=base) as server:
            after = server.complete("base", prompt)
        equal(before, after, "the base")
        expect(before["block"] == after["block"], "the base's block names have changed")


@check
def adapters_are_listed_and_chosen_by_model(w):
    with w.serving(*w.modules("plain", "wide")) as server:
        parents = {entry["id"]: entry.get("parent") for entry in server.ask("/v1/models")["data"]}
        expect(parents == dict(base=None, plain="base", wide="base"), f"/v1/models has these parents: {parents}")
        expect(server.send("/v1/completions", dict(model="plian", prompt="a", max_tokens=1))[0] == 404, "a misspelt name is answered")
        prompt = w.text(50)
        for name in "base", "plain", "wide":
            reply = server.complete(name, prompt)
            cached(reply, 0, 0, f"the first request of {name}")
            w.agree(name, prompt, server.complete(name, prompt, prompt_logprobs=5))
            again = server.complete(name, prompt)
            cached(again, 3 * BLOCK, 50, f"a repeated request of {name}")
            equal(reply, again, f"{name}, cached")


@check
def activation_begins_at_the_last_invocation(w):
    prompts = {"at the start": CALL + w.text(30), "inside a block": w.text(37) + CALL + w.text(6),
               "at a block's start": w.text(32) + CALL + w.text(6), "across blocks": w.text(31) + CALL + w.text(20),
               "at the end": w.text(40) + CALL, "twice": w.text(9) + CALL + w.text(25) + CALL + w.text(4),
               "among its own tokens": w.text(20) + [9] + CALL + [8] + w.text(4), "absent": w.text(20) + CALL[:2]}
    with w.serving(*w.modules("called")) as server:
        for what, prompt in prompts.items():
            w.agree("called", prompt, server.complete("called", prompt, prompt_logprobs=5), what)


@check
def generated_tokens_do_not_invoke(w):
    with w.serving(*w.modules("echo")) as server:
        for prompt in w.text(20) + ECHO + w.text(5), w.text(27):
            reply = server.complete("echo", prompt, logit_bias={ECHO[0]: 100}, max_tokens=24)
            w.agree("echo", prompt, reply)
            longer = prompt + reply["tokens"]  # Now they do, so the earlier ones need the base's KV.
            w.agree("echo", longer, server.complete("echo", longer), "the answer as a prompt")


@check
def activated_adapters_share_the_prefix(w):
    with w.serving(*w.modules("called", "retrained")) as server:
        for start, names in (165, ["base", "called", "retrained"]), (160, ["called", "base", "retrained"]):
            prompt = w.text(start) + CALL + w.text(40)
            server.complete(names[0], prompt[:start + len(CALL)], max_tokens=1)
            for name in names[1:] + names[:1]:
                reply = server.complete(name, prompt)
                # A hybrid's hit ends at a checkpoint. The first model also finds its own invocation.
                cached(reply, start - start % BLOCK, start + len(CALL) * (name == names[0]), f"{name} after {names[0]}")
                equal(reply, server.complete(name, prompt, no_store=True), f"{name} after {names[0]}")
                w.agree(name, prompt, reply)


@check
def chats_move_the_invocation(w):
    messages = [dict(role="system", content="Answer from the notes. " * 8)]
    with w.serving(*w.modules("chat")) as server:
        for turn in range(3):
            messages.append(dict(role="user", content=f"Question {turn}?"))
            reply = server.ask("/v1/chat/completions", dict(model="chat", messages=messages, logprobs=True, top_logprobs=5) | GREEDY)
            choice, prompt = reply["choices"][0], reply["prompt_token_ids"]
            rows = [{token_of(one["token"]): one["logprob"] for one in row["top_logprobs"]} for row in choice["logprobs"]["content"]]
            w.agree("chat", prompt, dict(tokens=choice["token_ids"], rows=rows, prompt_rows=[]), f"turn {turn}")
            expect(reply["model"] == "chat", f"the reply names {reply['model']}")
            messages.append(dict(role="assistant", content="See the first note."))


@check
def mixed_batches_keep_the_bits(w):
    names, shared = ["base", "plain", "wide", "called", "retrained"], w.text(70)
    jobs = [(name, shared + w.text(w.random.randrange(40)) + CALL + w.text(3)) for name in names * 3]
    for base in w.base, f"{w.base}:Q8_0", f"{w.base}:R8":
        with w.serving(*w.modules(*names[1:]), base=base) as server:
            alone = [server.complete(*job, max_tokens=24) for job in jobs]
        with w.serving(*w.modules(*names[:0:-1]), "--max-batch-tokens", 37, "--batch-wait-ms", 200, base=base) as server:
            with ThreadPoolExecutor(len(jobs)) as pool:
                together = list(pool.map(lambda job: server.complete(*job, max_tokens=24), jobs))
        for job, one, other in zip(jobs, alone, together):
            equal(one, other, f"{job[0]} on {Path(base).name}")


@check
def stored_KV_follows_the_weights_and_is_cleared(w):
    prompt, disk = w.text(165) + CALL + w.text(200), w.folder / "kv"
    with w.serving(*w.modules("plain", "called"), disk=disk) as server:
        first = {name: server.complete(name, prompt) for name in ("plain", "called")}
    folders = dict(renamed=w.folder / "called", called=w.folder / "retrained")
    with w.serving(*w.modules("plain", **folders), disk=disk) as server:
        for name, earlier in ("plain", "plain"), ("renamed", "called"):
            reply = server.complete(name, prompt)
            cached(reply, len(prompt) - BLOCK, len(prompt), f"{name} after a restart")
            equal(reply, first[earlier], f"{name} after a restart")
        reply = server.complete("called", prompt)
        cached(reply, 128, 165, "new weights under an old name")  # A hybrid may not store every checkpoint.
        w.agree("retrained", prompt, reply)
    with w.serving(disk=disk) as server:
        server.ask("/v1/kv/clear", {})
    with w.serving(*w.modules("plain", "called"), disk=disk) as server:
        for name in first:
            cached(server.complete(name, prompt), 0, 0, f"{name} after a clear")


@check
def the_field_lora_scales_an_adapter(w):
    prompt = w.text(50)
    w.models["half"] = copy.deepcopy(w.models["plain"])
    for layer in lora_layers(w.models["half"]):
        layer.scaling["default"] *= 0.5
    with w.serving(*w.modules("wide", "plain")) as server:
        listed = [(entry["id"], Path(entry["path"]).name) for entry in server.ask("/lora-adapters")]
        expect(listed == [(0, "wide"), (1, "plain")], f"/lora-adapters has {listed}")
        for scale, name in (1, "plain"), (0.5, "half"), (0, "base"):
            w.agree(name, prompt, server.complete("base", prompt, lora=[dict(id=0, scale=0), dict(id=1, scale=scale)]))
        for lora in [dict(id=2, scale=1)], [dict(id=0, scale=1), dict(id=1, scale=1)], [dict(id=0, scale="1")]:
            status = server.send("/v1/completions", dict(model="base", prompt="a", max_tokens=1, lora=lora))[0]
            expect(status == 400, f"{lora} gave {status}")


@check
def quantized_and_GGUF_bases_take_adapters(w):
    gguf, prompt = w.folder / "base.gguf", w.text(37) + CALL + w.text(20)
    subprocess.run([BINARY, "quantize", w.base, gguf, "Q8_0"], check=True, capture_output=True)
    for base in gguf, f"{w.base}:R8":
        with w.serving(*w.modules("plain", "called"), base=base) as server:
            for name in "plain", "called":
                reply = server.complete(name, prompt, prompt_logprobs=5)
                near, far = w.error(name, prompt, reply), w.error("base", prompt, reply)
                expect(near < far / 3, f"{name} on {Path(base).name}: {near:.2f} from PEFT, {far:.2f} from the base")


@check
def GGUF_adapters_agree(w):
    if not w.args.converter:
        return None, "needs --converter"
    files = {name: w.folder / f"{name}.gguf" for name in ("plain", "called")}
    for name, file in files.items():
        run = subprocess.run([sys.executable, w.args.converter, w.folder / name, "--base", w.base, "--outfile", file,
                              "--outtype", "f32"], capture_output=True, text=True)
        if run.returncode != 0:
            return None, "the converter failed: " + run.stderr.strip()[-100:]
    prompt = w.text(37) + CALL + w.text(6)
    with w.serving(*w.modules(**files)) as server:
        for name in files:
            w.agree(name, prompt, server.complete(name, prompt, prompt_logprobs=5))
    with w.serving("--lora", files["called"]) as server:
        w.agree("called", prompt, server.complete("base", prompt), "--lora FILE")


@check
def what_cannot_be_applied_is_refused(w):
    w.add("magnitudes", r=4, use_dora=True, target_modules=["v_proj", "qkv_proj"])
    w.add("stray", r=4, target_modules=["v_proj", "qkv_proj"])
    file = w.folder / "stray/adapter_model.safetensors"
    tensors = safetensors.torch.load_file(file)
    safetensors.torch.save_file(tensors | {re.sub(r"layers\.\d+", "layers.77", name): tensors[name].clone() for name in tensors}, file)
    for name, cause in ("magnitudes", "use_dora"), ("stray", "layers.77"):
        try:
            with w.serving(*w.modules(name)):
                message = "the server started"
        except NotReady as failure:
            message = str(failure)
        expect(cause in message, f"no refusal names {cause}: {message}")


@check
def a_router_offers_the_adapters(w):
    prompt = w.text(37) + CALL
    with w.serving(*w.modules("plain", "called")) as server, w.running("route", server.url) as router:
        for name in "called", "plain", "base":
            w.agree(name, prompt, router.complete(name, prompt))


def main():
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("families", nargs="*", default=["llama", "qwen3_5", "gemma4_e", "phi3", "lfm2"])
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--only", default="", help="a regular expression for the names of checks")
    parser.add_argument("--converter", type=Path, help="llama.cpp's convert_lora_to_gguf.py")
    parser.add_argument("--threads", type=int, default=2)
    args = parser.parse_intermixed_args()
    torch.set_num_threads(1)
    torch.set_grad_enabled(False)
    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    warnings.simplefilter("ignore")
    results = []
    for family in args.families:
        with tempfile.TemporaryDirectory() as folder:
            world = World(args, family, Path(folder))
            for function in CHECKS:
                name = function.__name__.replace("_", " ")
                if not re.search(args.only, name):
                    continue
                world.random.seed(f"{family} {args.seed} {name}")
                try:
                    note = function(world)
                    passed, note = note if isinstance(note, tuple) else (True, note)
                except (Failure, NotReady, KeyError, OSError, subprocess.CalledProcessError) as error:
                    passed, note = False, str(error) if isinstance(error, Failure) else repr(error)
                results += [passed] * (passed is not None)
                word = {True: "ok", False: "FAILED", None: "skipped"}[passed]
                print(f"{word:7} {family}: {name}" + (f" ({note})" if note else ""), flush=True)
    print(f"{sum(results)} passed, {len(results) - sum(results)} failed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
