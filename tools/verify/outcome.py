"""The exit codes of `./dev verify`, and the error that ends it early."""

PASSED, FAILED, WRONG_USE, NOT_FETCHED, NOT_JUDGED = range(5)


class Stop(Exception):
    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code
