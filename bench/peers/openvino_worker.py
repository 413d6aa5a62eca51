"""openvino_worker.py FOLDER THREADS: reads [requests, how many at once] from each line, and prints the answers' lengths."""

import itertools
import json
import sys

import numpy
import openvino
import openvino_genai as genai


def main() -> None:
    scheduler = genai.SchedulerConfig()
    scheduler.enable_prefix_caching, scheduler.cache_size, scheduler.max_num_batched_tokens = True, 1, 256
    pipeline = genai.ContinuousBatchingPipeline(sys.argv[1], scheduler, "CPU", {
        "INFERENCE_NUM_THREADS": int(sys.argv[2]), "KV_CACHE_PRECISION": "f16", "DYNAMIC_QUANTIZATION_GROUP_SIZE": "32"})
    numbers = itertools.count(1)
    for line in sys.stdin:
        requests, at_once = json.loads(line)
        running: list = []
        lengths = []
        while requests or running:
            while requests and len(running) < at_once:
                request = requests.pop(0)
                config = genai.GenerationConfig(max_new_tokens=request["max_tokens"], ignore_eos=True, do_sample=False)
                prompt = openvino.Tensor(numpy.array([request["prompt"]], dtype=numpy.int64))
                running.append(pipeline.add_request(next(numbers), prompt, config))
            pipeline.step()
            for handle in [handle for handle in running if handle.get_status() != genai.GenerationStatus.RUNNING]:
                lengths.append(len(handle.read_all()[0].generated_ids))
                running.remove(handle)
        print("lengths", *lengths, flush=True)


if __name__ == "__main__":
    main()
