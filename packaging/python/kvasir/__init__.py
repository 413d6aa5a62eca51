"""The program `kvasir` as a Python package. `serve` starts it, and any OpenAI client speaks HTTP to it.

    with kvasir.serve("HuggingFaceTB/SmolLM2-135M-Instruct") as server:
        client = openai.OpenAI(base_url=server.base_url, api_key="none")
"""

__all__ = ["Server", "StartError", "__version__", "serve"]
__version__: str

# The command `kvasir` imports this package too, and should not wait for modules that it does not use.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from ._server import Server, StartError, serve
else:
    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(f"module 'kvasir' has no attribute {name!r}")
        from . import _server
        return _server.version() if name == "__version__" else getattr(_server, name)

    def __dir__() -> list[str]:
        return __all__
