"""The model's files, from a folder or from the hub. Only settings and safetensors are downloaded, never code or pickles.

huggingface_hub fetches them instead of Kvasir, so that Transformers also sees any file that Kvasir would overlook.
"""

import contextlib
import dataclasses
import json
import pathlib
import re
from collections.abc import Iterator
from typing import Any

import huggingface_hub
from huggingface_hub.constants import ENDPOINT, HF_HUB_OFFLINE
from outcome import NOT_FETCHED, WRONG_USE, Stop

SETTINGS = re.compile(r"[^/]+\.(json|jinja|txt|model)|additional_chat_templates/[^/]+\.jinja")
INDEX = "model.safetensors.index.json"
NO_ORIGINAL = ("has no config.json with safetensors, which Transformers needs; "
               "for a GGUF file or an adapter, name the original model")


@dataclasses.dataclass
class ModelFiles:
    name: str  # As Kvasir takes it: the folder, or REPOSITORY@COMMIT.
    folder: pathlib.Path  # Has the settings. A repository's weights follow in fetch_weights().
    missing: dict[str, int]  # The bytes of each file of weights that is not downloaded yet.

    def text_config(self) -> dict[str, Any]:
        config = read_object(self.folder / "config.json")
        return config.get("text_config") or config

    def fetch_weights(self) -> None:
        repository, _, commit = self.name.partition("@")
        with fetching(repository):
            for name in self.missing:
                huggingface_hub.hf_hub_download(repository, name, revision=commit)


def read_object(path: pathlib.Path) -> dict[str, Any]:
    try:
        value = json.loads(path.read_bytes())
    except (OSError, ValueError) as error:
        raise Stop(WRONG_USE, f"cannot read {path}: {error}") from error
    if not isinstance(value, dict):
        raise Stop(WRONG_USE, f"{path} must hold a JSON object")
    return value


@contextlib.contextmanager
def fetching(name: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:  # The library passes on the errors of its HTTP client, of Xet and of the disk.
        reason = "".join(str(error).strip().splitlines()[:1]) or type(error).__name__
        advice = ("To check a downloaded model offline, name its folder below `snapshots` in Hugging Face's cache." if HF_HUB_OFFLINE else
                  "No folder has that name either. Check the name and the network; a gated or private model needs HF_TOKEN.")
        raise Stop(NOT_FETCHED, f"cannot fetch {name} from {ENDPOINT}: {reason:.300}\n{advice}") from error


def from_hub(repository: str, revision: str) -> ModelFiles:
    with fetching(f"{repository}@{revision}" if revision else repository):
        listing = huggingface_hub.model_info(repository, revision=revision or None)
    names = {file.rfilename for file in listing.siblings or []}
    if "config.json" not in names or not {INDEX, "model.safetensors"} & names:
        raise Stop(WRONG_USE, f"{repository} {NO_ORIGINAL}")
    commit = str(listing.sha)
    with fetching(repository):
        paths = {name: huggingface_hub.hf_hub_download(repository, name, revision=commit)
                 for name in sorted(filter(SETTINGS.fullmatch, names))}
    folder = pathlib.Path(paths["config.json"]).parent
    # Some repositories have their weights a second time, in another layout.
    weights = set(read_object(folder / INDEX).get("weight_map", {}).values()) if INDEX in names else {"model.safetensors"}
    missing = {}
    for name in sorted(weights & names):
        if name.endswith(".safetensors") and not (folder / name).exists():
            with fetching(repository):  # Some mirrors' listings have no sizes.
                url = huggingface_hub.hf_hub_url(repository, name, revision=commit)
                missing[name] = huggingface_hub.get_hf_file_metadata(url).size or 0
    return ModelFiles(f"{repository}@{commit}", folder, missing)


def find(model: str) -> ModelFiles:
    """As in Kvasir, an existing path wins over a repository of the same name."""
    path = pathlib.Path(model)
    if path.is_file() and (path.parent / "config.json").is_file() and path.suffix != ".gguf":
        raise Stop(WRONG_USE, f"{model} is a single file; name its folder, {path.parent}")
    if model and path.exists():
        if not (path / "config.json").is_file() or not any(path.glob("*.safetensors")):
            raise Stop(WRONG_USE, f"{model} {NO_ORIGINAL}")
        return ModelFiles(str(path.absolute()), path.absolute(), {})
    if name := re.fullmatch(r"(?:(?:https://)?(?:huggingface|hf)\.co/)?(\w[\w.-]*/\w[\w.-]*)(?:@([\w./-]+))?/?", model):
        return from_hub(name[1], name[2] or "")
    advice = ". Give no :TYPE, since the check chooses the types itself" if re.search(r":\w+$", model) else ""
    raise Stop(WRONG_USE, f"{model!r} is neither an existing folder nor a name such as OWNER/REPO or OWNER/REPO@REVISION{advice}")
