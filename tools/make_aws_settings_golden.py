#!/usr/bin/env python3
"""Writes tests/golden/aws-settings.jsonl: the endpoint, region and key that botocore takes from random files and variables.

usage: make_aws_settings_golden.py [COUNT [FILE]]
needs the packages of tests/bucket/requirements.txt; no socket is opened, and no credentials are fetched
"""
import json
import os
import pathlib
import random
import sys
import tempfile
from typing import Any

import botocore.exceptions
import botocore.session

REGIONS = ("eu-west-1", "us-east-1", "us-gov-west-1", "cn-north-1", "eusc-de-east-1", "us-iso-east-1", "us-isob-east-1",
           "eu-isoe-west-1", "us-isof-south-1", "auto", "aws-global")
ENDPOINTS = ("https://{}.test", "https://{}.test/", "http://{}.test:9000", "https://{}.test/s3", "http://127.0.0.1:9000")
# Sources that Kvasir refuses, by what its message must name.
REFUSED = {"assume-role": "role_arn", "assume-role-with-web-identity": "web_identity_token_file", "sso": "sso_",
           "login": "login_session"}


class Draw(random.Random):
    def some(self, settings: dict[str, tuple[float, Any]]) -> dict[str, Any]:
        """Each setting has its probability and its value."""
        return {name: value for name, (chance, value) in settings.items() if self.random() < chance}

    def endpoint(self, name: str) -> str:
        return self.choice(ENDPOINTS).format(name)

    def truth(self) -> str:
        return self.choice(["true", "True", "false"])

    def keys(self, name: str, chance: float) -> dict[str, str]:
        whole = {"aws_access_key_id": f"id-{name}", "aws_secret_access_key": "dummy"} if self.random() < chance else {}
        return whole | self.some({"aws_session_token": (0.2, f"token-{name}"), "aws_security_token": (0.05, f"old-{name}")})

    def profile(self, name: str, share: float) -> dict[str, Any]:
        s3 = self.some({"addressing_style": (0.7, self.choice(["virtual", "path", "auto"])), "endpoint_url": (0.2, "https://no.test"),
                        "use_accelerate_endpoint": (0.1, self.truth()), "use_dualstack_endpoint": (0.15, self.truth())})
        settings = {"region": (0.6, self.choice(REGIONS)), "endpoint_url": (0.3, self.endpoint(name)), "s3": (0.5 * bool(s3), s3),
                    "dynamodb": (0.2, {"endpoint_url": "https://no.test", "region": "no-1", "aws_access_key_id": "no"}),
                    "services": (0.3, self.choice(["mine", "mine", "mine", "missing"])), "credential_process": (0.2, f"tool-{name}"),
                    "use_fips_endpoint": (0.1, self.truth()), "use_dualstack_endpoint": (0.1, self.truth()),
                    "ignore_configured_endpoint_urls": (0.05, self.truth()), "role_arn": (0.03, "arn"),
                    "sso_account_id": (0.03, "1"), "login_session": (0.05, "arn")}
        return self.some({key: (chance * share, value) for key, (chance, value) in settings.items()}) | self.keys(name, 0.4)

    def file(self, sections: dict[str, dict[str, Any]]) -> str:
        lines = []
        for header, settings in self.sample(list(sections.items()), len(sections)):
            lines.append(f"[{header}]" + self.choice(["", "", " # note"]))
            indent = self.choice(["", "", "", " "])
            for name, value in self.sample(list(settings.items()), len(settings)):
                start = indent + (name.upper() if self.random() < 0.1 else name) + self.choice([" = ", "=", ": "])
                lines += [start, *(f"{indent}  {k} = {v}" for k, v in value.items())] if isinstance(value, dict) else [start + value]
                lines += self.choices([[], [""], ["# region = no-1"], ["  ; note"], ["no sign"], [lines[-1]]], [400, 20, 10, 10, 1, 1])[0]
        return self.choice(["\n", "\n", "\r\n"]).join(lines)

    def case(self) -> dict[str, Any]:
        services = {"dynamodb": {"endpoint_url": "https://no.test"}} | self.some({"s3": (0.8, {"endpoint_url": self.endpoint("mine")})})
        config = self.some({"default": (0.8, self.profile("config", 1)), "profile default": (0.1, self.profile("long", 0.5)),
                            self.choice(["profile kv", 'profile  "kv"']): (0.4, self.profile("kv", 1)),
                            "kv": (0.1, {"region": "no-1"}), "services mine": (0.9, services),
                            "DEFAULT": (0.05, {"region": "eu-north-1"})})
        credentials = self.some({"default": (0.4, self.profile("shared", 0.15)), "kv": (0.3, self.profile("shared-kv", 0.15)),
                                 "profile kv": (0.05, self.keys("no", 1))})
        variables = {name.upper(): value for name, value in self.keys("variable", 0.15).items()} | self.some({
            "AWS_PROFILE": (0.25, "kv"), "AWS_DEFAULT_PROFILE": (0.05, "kv"), "AWS_DEFAULT_REGION": (0.3, self.choice(REGIONS)),
            "AWS_ENDPOINT_URL": (0.1, self.endpoint("all")), "AWS_ENDPOINT_URL_S3": (0.1, self.endpoint("s3")),
            "AWS_USE_FIPS_ENDPOINT": (0.05, self.truth()), "AWS_USE_DUALSTACK_ENDPOINT": (0.05, self.truth()),
            "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": (0.05, self.truth()), "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI": (0.2, "/v2/id"),
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": (0.2, "http://127.0.0.1:1/id")})
        if "AWS_PROFILE" not in variables and "AWS_DEFAULT_PROFILE" not in variables:
            variables |= self.some({"AWS_WEB_IDENTITY_TOKEN_FILE": (0.05, "/token")})
        return {"bucket": self.choice(["kv-test", "kv-test", "kv.test", "KV_test"]), "variables": variables,
                "files": {".aws/config": self.file(config), ".aws/credentials": self.file(credentials),
                          ".boto": self.file(self.some({"Credentials": (0.1, self.keys("boto", 1))}))}}


def source_of(session: Any) -> dict[str, Any]:
    """Asks botocore's providers in its order. Those that would fetch credentials only say whether they are set."""
    profile = session.get_scoped_config()
    for provider in session.get_component("credential_provider").providers:
        method = provider.METHOD
        if method in REFUSED:
            if (provider._has_assume_role_config_vars(profile) if method == "assume-role" else
                    provider._get_config("web_identity_token_file") if method == "assume-role-with-web-identity" else
                    any(name.startswith(REFUSED[method]) for name in profile)):
                return {"refusal": REFUSED[method]}
        elif method == "custom-process":
            if provider._credential_process:
                return {"source": provider._credential_process}
        elif method == "container-role":
            provider._create_fetcher = lambda uri: lambda: dict.fromkeys(("access_key", "secret_key", "token"), uri) | {
                "expiry_time": "2999-01-01T00:00:00Z"}
            if keys := provider.load():
                return {"source": keys.access_key}
        elif method != "iam-role" and (keys := provider.load()):
            return {"source": f"{keys.access_key} {keys.token or ''}".strip()}
    return {"source": ""}


class Seen(Exception):
    """Ends a request before it is sent."""


def address_of(session: Any, bucket: str) -> dict[str, str]:
    def see(request: Any, **_: Any) -> None:
        raise Seen(request.url.split("?")[0].rstrip("/"), request.headers["Authorization"].decode().split("/")[2])

    client = session.create_client("s3", aws_access_key_id="dummy", aws_secret_access_key="dummy")
    client.meta.events.register("before-send", see)
    try:
        client.list_objects_v2(Bucket=bucket)
    except Seen as seen:
        # Kvasir uses the regional name of AWS's global endpoint.
        return {"url": seen.args[0].replace("s3.amazonaws.com", "s3.us-east-1.amazonaws.com"), "region": seen.args[1]}
    raise AssertionError("the request was not intercepted")


def judge(case: dict[str, Any], home: pathlib.Path, loader: Any) -> dict[str, Any]:
    for name, text in case["files"].items():
        (home / name).write_text(text)
    os.environ.clear()
    os.environ.update(case["variables"], HOME=str(home), AWS_EC2_METADATA_DISABLED="true")
    try:
        session = botocore.session.Session()
        session.register_component("data_loader", loader)
        return address_of(session, case["bucket"]) | source_of(session)
    except botocore.exceptions.BotoCoreError:
        return {"refusal": ""}


def refuse_network(event: str, _: Any) -> None:
    if event in ("socket.connect", "socket.getaddrinfo", "subprocess.Popen"):
        raise AssertionError(f"botocore has tried {event}")


def main(count: str = "320", path: str = "tests/golden/aws-settings.jsonl") -> None:
    sys.addaudithook(refuse_network)
    loader = botocore.session.Session().get_component("data_loader")
    with tempfile.TemporaryDirectory() as home, open(path, "w", encoding="utf-8") as file:
        pathlib.Path(home, ".aws").mkdir()
        for seed in range(int(count)):
            case = Draw(seed).case()
            if "isoe" in str(case) and "dualstack" in str(case).lower():
                continue  # botocore's rules have that endpoint, but its older table of endpoints lacks it.
            print(json.dumps({"seed": seed, **case, **judge(case, pathlib.Path(home), loader)}, separators=(",", ":")), file=file)


if __name__ == "__main__":
    main(*sys.argv[1:])
