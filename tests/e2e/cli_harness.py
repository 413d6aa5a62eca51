"""What the end-to-end tests of the program share: running it, the models, broken files, a terminal."""

import os
import pty
import re
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import unittest
import uuid

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
sys.path.append(os.path.join(ROOT, "tools"))
from support.models import cut_models  # noqa: E402
import gguf_file  # noqa: E402
import plain_environment  # noqa: E402

plain_environment.enter()  # So a script sets variables of its own after it has imported this file.

BINARY = (os.environ.get("KVASIR_BINARY") or os.environ.get("KVASIR_BIN")
          or os.path.join(ROOT, "build", "release", "kvasir"))
MODELS = os.environ.get("KVASIR_MODELS_DIR") or os.path.expanduser("~/.cache/kvasir/models")
SMOLLM2 = os.path.join(MODELS, "SmolLM2-135M-Instruct.Q4_1.gguf")
GEMMA = os.path.join(MODELS, "gemma-3-270m-q4_k_m.gguf")

HOME = tempfile.TemporaryDirectory()  # Empty, and gone with this process.
os.environ["XDG_STATE_HOME"] = HOME.name  # A clear on any server also erases the responses in the state folder.


def clean_environment(**extra):
    """For a Kvasir under test. It has none of the tests' own settings either."""
    environment = {k: v for k, v in os.environ.items() if not k.startswith("KVASIR_")}
    environment["XDG_CONFIG_HOME"] = HOME.name
    environment["XDG_STATE_HOME"] = os.path.join(HOME.name, "states", uuid.uuid4().hex)  # As on a machine of its own.
    environment["KVASIR_KV_DISK"] = "off"  # What one test computes another one must not find.
    environment["KVASIR_READ_AHEAD"] = "off"  # What is computed must not depend on the pauses of a test.
    environment["KVASIR_STORE_WAIT_MS"] = "20000"  # A pause of the machine must not prevent reuse.
    environment.update(extra)
    return environment


def environment_for(args, env=None):
    """The scripts of one run hash and repack each real model once."""
    env = env or clean_environment()
    folder = os.environ.get("KVASIR_TEST_WEIGHTS")
    return {"KVASIR_CACHE_WEIGHTS": folder, **env} if folder and (SMOLLM2 in args or GEMMA in args) else env


def kvasir(*args, stdin=b"", env=None, timeout=120):
    """Runs the program to its end; output as bytes."""
    if isinstance(stdin, str):
        stdin = stdin.encode()
    source = {"input": stdin} if stdin else {"stdin": subprocess.DEVNULL}
    return subprocess.run([BINARY, *args], **source, capture_output=True, timeout=timeout,
                          env=environment_for(args, env), check=False)


def pause_since(start):
    """Sleeps between two polls. Polls cost processor time, so a wait that has been long polls less often."""
    time.sleep(min(0.2, max(0.01, (time.monotonic() - start) / 10)))


def wait_until(condition, what, limit_s=120):
    """Returns the first true value of condition(). The limit only ends a test that would hang."""
    start = time.monotonic()
    while not (value := condition()):
        if time.monotonic() > start + limit_s:
            raise AssertionError(f"waited in vain for {what}")
        pause_since(start)
    return value


def freeze(process):
    """Stops a child process, and returns once all its threads stand still. The signal alone does not wait for that."""
    process.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)


def process_file(pid, name):
    """The text of a file in which Linux describes the process."""
    with open(f"/proc/{pid}/{name}", encoding="utf-8") as file:
        return file.read()


def make_certificate(folder, name):
    """(certificate, key): files in the folder, for a server of this name."""
    certificate, key = os.path.join(folder, "cert.pem"), os.path.join(folder, "key.pem")
    subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
                    "-days", "2", "-subj", f"/CN={name}", "-addext", f"subjectAltName=DNS:{name}", "-keyout", key,
                    "-out", certificate], check=True, capture_output=True)
    return certificate, key


def need(path):
    if os.path.exists(path):
        return
    if os.environ.get("KVASIR_REQUIRE_MODELS"):
        raise AssertionError(f"{path} is missing and KVASIR_REQUIRE_MODELS is set")
    raise unittest.SkipTest(f"{path} is missing")


def need_program(name):
    """Servers and tools of tests cannot be installed on every system. Only CI insists on them."""
    if path := shutil.which(name, path=os.environ["PATH"] + ":/usr/sbin"):
        return path
    if os.environ.get("KVASIR_TEST_REQUIRE_PROGRAMS"):
        raise AssertionError(f"{name} is not installed")
    raise unittest.SkipTest(f"{name} is not installed")


def need_debians_libraries():
    if "/build/conda/" in subprocess.check_output(["ldd", BINARY], text=True):
        raise unittest.SkipTest("it needs a build with Debian's libraries; `./dev test conda` judges this kind")


def skip_at_missing_program(event, arguments):
    if event == "subprocess.Popen" and arguments[0] in MISSING_PROGRAMS:
        need_program(arguments[0])


# A test that starts one of these is skipped at that point.
MISSING_PROGRAMS = {name for name in ("redis-server", "redis-cli", "etcd", "etcdctl", "prometheus", "promtool", "node", "curl",
                                      "ip", "ss", "nft", "ps", "pgrep", "unshare", "dpkg-query") if not shutil.which(name)}
if MISSING_PROGRAMS:
    sys.addaudithook(skip_at_missing_program)

# Marks a test that repeats a check on a further real model.
repeat = unittest.skipIf("KVASIR_SKIP_REPEATS" in os.environ, "a repetition, which ./dev test all runs")

ONE_OF_MANY = re.compile(r"(?<![\w.,:/-])1 (?:prompt |draft |block |different |own )?(?:tokens|slots|threads|requests|sequences|"
                         r"messages|blocks|references|bytes|rounds|steps|turns|runs|switches|guesses|clients|rows|"
                         r"layers|tensors|prompts)\b(?!/)")
HELP = {}  # By command: what its --help prints.


def flags_without_help(args, text):
    """The options named in `text` that the command of `args` does not have, and that `args` does not hold either."""
    named = set(re.findall(r"(?<![\w-])--[a-z][a-z-]*[a-z]", text)) - {arg.split("=")[0] for arg in args if isinstance(arg, str)}
    if not named:
        return set()
    command = ()
    for count in (2, 1):
        words = args[:count]
        if words not in HELP and all(re.fullmatch(r"[a-z-]*[a-z]", word) for word in words):
            result = kvasir(*words, "--help")
            HELP[words] = result.stdout.decode() if result.returncode == 0 else None
        if HELP.get(words):
            command = words
            break
    if not command:
        return set()
    return named - set(re.findall(r"--[a-z][a-z-]*[a-z]", HELP[command]))


class ProgramTest(unittest.TestCase):
    def reads_well(self, args, text):
        """What a person sees names options that there are, and counts in their language."""
        self.assertNotRegex(text, ONE_OF_MANY, args)
        self.assertEqual(flags_without_help(args, text), set(), f"{args}: {text}")

    def fails(self, *args, code=2, says=(), **kwargs):
        """Asserts that the program ends with `code`, nothing on stdout, and one line on stderr."""
        result = kvasir(*args, **kwargs)
        error = result.stderr.decode()
        self.assertEqual(result.returncode, code, f"{args}: {error}")
        self.assertEqual(result.stdout, b"", args)
        self.assertRegex(error, r"\Akvasir: [^\n]+\n\Z", f"{args}: not one line")
        for part in [says] if isinstance(says, str) else says:
            self.assertIn(part, error, args)
        self.reads_well(args, error)
        return error

    def works(self, *args, **kwargs):
        result = kvasir(*args, **kwargs)
        self.assertEqual(result.returncode, 0, f"{args}: {result.stderr.decode()}")
        self.reads_well(args, result.stderr.decode())
        return result


SMALL_SHARE = 30 // cut_models.LAYERS  # The small and the slim model need this much less KV than SmolLM2.


def small_model():
    """SmolLM2 without its last 24 layers, which computes a prompt in a fifth of the time.

    Its text makes no sense and hardly depends on what was said before: tests that compare its answers
    compare log-probabilities too.
    """
    need(SMOLLM2)
    return cut_models.path_of("small", SMOLLM2, cut_models.drop_layers)


def slim_model():
    """The small model with a ninth of its width and as much KV. Use it unless a test needs a slow model."""
    need(SMOLLM2)
    return cut_models.path_of("slim", SMOLLM2, cut_models.drop_layers_and_channels)


def slim_gemma():
    """Gemma, cut like the slim model. Five of its six layers have a window of 512 tokens."""
    need(GEMMA)
    return cut_models.path_of("slim-gemma", GEMMA, cut_models.drop_layers_and_channels)


gguf_string = gguf_file.string


def gguf_header(version=3, tensors=0, entries=()):
    """A GGUF file that holds (key, type, value bytes) entries and announces `tensors` tensors."""
    return gguf_file.start([gguf_string(key) + gguf_file.value(gguf_file.U32, kind) + value
                            for key, kind, value in entries], tensors, version)


class Terminal:
    """The program on a pseudo terminal: type, and wait for what should appear."""

    def __init__(self, *args, env=None, program=BINARY):
        self.pid, self.descriptor = pty.fork()
        if self.pid == 0:
            try:
                os.execve(program, [program, *args], environment_for(args, env))
            finally:
                os._exit(127)  # Not there: this child must not go on as a second test run.
        self.output = ""

    def read_until(self, pattern, timeout=60):
        """Everything from the last match on, up to and including the next match of `pattern`."""
        deadline = time.monotonic() + timeout
        while True:
            match = re.search(pattern, self.output, re.S)
            if match:
                text, self.output = self.output[:match.end()], self.output[match.end():]
                return text
            left = deadline - time.monotonic()
            if left <= 0:
                raise AssertionError(f"no {pattern!r} within {timeout} s in {self.output!r}")
            if select.select([self.descriptor], [], [], left)[0]:
                try:
                    data = os.read(self.descriptor, 65536)
                except OSError:  # Linux's way to say that the other side is closed.
                    data = b""
                if not data:
                    raise AssertionError(f"ended without {pattern!r}: {self.output!r}")
                self.output += data.decode("utf-8", "replace")

    def type(self, text):
        os.write(self.descriptor, text.encode())

    def wait(self, timeout=20):
        """The exit code."""
        deadline = time.monotonic() + timeout
        while time.monotonic() < deadline:
            try:  # Somebody must read, or the program blocks on its output.
                if select.select([self.descriptor], [], [], 0.05)[0]:
                    os.read(self.descriptor, 65536)
            except OSError:
                pass
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            if pid:
                self.pid = 0
                return os.waitstatus_to_exitcode(status)
        raise AssertionError("the program does not end")

    def close(self):
        if self.pid:
            os.kill(self.pid, signal.SIGKILL)
            os.waitpid(self.pid, 0)
        os.close(self.descriptor)
