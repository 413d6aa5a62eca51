"""Stands in for the programs of the manual that would compile Kvasir, change the system, or need a container engine.

    stand_ins.py PROGRAM ARGUMENT...

Each accepts only the forms that it can check. Files of the system, such as /etc/kvasir, lie below the throwaway folder.
"""

import os
import pathlib
import platform
import re
import select
import shlex
import shutil
import signal
import subprocess
import sys
import time
import zipfile

ROOT = pathlib.Path(__file__).resolve().parents[2]
TOP = pathlib.Path(os.environ["MANUAL_FOLDER"])
BINARY = os.environ["MANUAL_BINARY"]
SYSTEM = TOP / "system"
SERVER_LOG, SERVER_PID = TOP / "server.log", TOP / "server.pid"
UNIT_FOLDER = SYSTEM / "usr/lib/systemd/system"
FILE_PROGRAMS = ("cp", "install", "ln", "mkdir", "rm", "tar", "tee")


def no_rule(*words):
    sys.exit(f"no rule of the test covers: {shlex.join(map(str, words))}")


def require(condition, what):
    if not condition:
        sys.exit(f"it is not true that {what}")


def call(*command, **options):
    """Runs one of this machine's real programs."""
    environment = {**os.environ, "PATH": os.environ["MANUAL_REAL_PATH"]}
    return subprocess.run([*map(str, command)], env=environment, text=True, check=True, **options)


def in_system(word):
    """Moves an absolute path, also after `NAME=`, into the throwaway system."""
    return word if word == "/dev/null" else re.sub(r"^(\w+=)?/", rf"\1{SYSTEM}/", word)


def change_files(program, *words):
    for word in words:
        require(word == "/dev/null" or pathlib.Path(os.path.abspath(word)).is_relative_to(TOP),
                f"{word} is in the throwaway folder")
    call(program, *words)


# --- The second terminal, in which one server runs at a time.

def stop_server():
    if SERVER_PID.exists():
        process = os.pidfd_open(int(SERVER_PID.read_text()))
        signal.pidfd_send_signal(process, signal.SIGTERM)
        select.select([process], [], [])
        SERVER_PID.unlink()


def start_server(command, environment):
    stop_server()
    with SERVER_LOG.open("w") as log:
        server = subprocess.Popen(command, env=environment, stdout=log, stderr=log)
    deadline = time.monotonic() + 600
    while "ready on" not in SERVER_LOG.read_text():
        require(server.poll() is None and time.monotonic() < deadline, f"the server starts:\n{SERVER_LOG.read_text()}")
        time.sleep(0.2)
    SERVER_PID.write_text(str(server.pid))


def other_terminal(*command):
    if command:
        start_server(command, os.environ)
    else:
        stop_server()


# --- ./dev, which takes the program under test instead of compiling one.

def write_program(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f'#!/bin/sh\nexec {shlex.quote(BINARY)} "$@"\n')
    path.chmod(0o755)


def make_packages():
    """Packages with the real ones' names and layout. `./dev test install` tests the real ones."""
    version = re.search(r"project\(kvasir VERSION ([\d.]+)", (ROOT / "CMakeLists.txt").read_text())[1]
    machine, packages, work = platform.machine(), pathlib.Path("build/packages"), TOP / "packaging"
    packages.mkdir(parents=True, exist_ok=True)
    shutil.rmtree(work, ignore_errors=True)

    tree = work / f"kvasir-{version}-linux-{machine}"
    write_program(tree / "bin/kvasir")
    shutil.copytree(ROOT / "packaging", tree / "lib/systemd/system",
                    ignore=lambda _, names: [name for name in names if not name.endswith(".service")])
    shutil.make_archive(packages / tree.name, "gztar", work, tree.name)

    shutil.copytree(tree, work / "deb/usr")
    (work / "deb/DEBIAN").mkdir()
    (work / "deb/DEBIAN/control").write_text(
        f"Package: kvasir\nVersion: {version}\nArchitecture: all\nMaintainer: none\nDescription: a stand-in\n")
    call("dpkg-deb", "--root-owner-group", "--build", work / "deb", packages, stdout=subprocess.DEVNULL)

    with zipfile.ZipFile(packages / f"kvasir-{version}-py3-none-any.whl", "w") as wheel:
        for source in (ROOT / "packaging/python/kvasir").glob("*.py"):
            wheel.write(source, f"kvasir/{source.name}")
        wheel.write(tree / "bin/kvasir", "kvasir/bin/kvasir")
        for name, text in {"METADATA": f"Metadata-Version: 2.1\nName: kvasir\nVersion: {version}\n",
                           "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
                           "entry_points.txt": "[console_scripts]\nkvasir = kvasir.__main__:main\n",
                           "RECORD": ""}.items():
            wheel.writestr(f"kvasir-{version}.dist-info/{name}", text)


def first_run():
    """What `./dev run` prints after the build. Two pages have this slow command, so it runs only once."""
    output = TOP / "first_run.txt"
    if not output.exists():
        model = re.search(r"(?m)^FIRST_RUN_MODEL=(\S+)", (ROOT / "dev").read_text())[1]
        output.write_text(call(sys.executable, ROOT / "tools/first_run.py", BINARY, model, stdout=subprocess.PIPE).stdout)
    return output.read_text()


def dev(*words):
    match words:
        case ["run"]:
            print(first_run())
        case ["package"]:
            make_packages()
        case ["test"]:  # CI runs it.
            require("\ncmd_test()" in (ROOT / "dev").read_text(), "./dev has that command")
        case _:
            no_rule("./dev", *words)


# --- systemd, reduced to what it does with the unit's settings, credentials and command line.

def unit_settings():
    """The values of each setting, from the unit and its overrides, once systemd-analyze has accepted them."""
    files = [UNIT_FOLDER / "kvasir.service", *sorted(SYSTEM.glob("etc/systemd/system/kvasir.service.d/*.conf"))]
    text = "".join(file.read_text() for file in files)
    whole = TOP / "kvasir-with-overrides.service"
    whole.write_text(text.replace("ExecStart=", f"ExecStart={SYSTEM}/usr/bin/"))
    complaints = call("systemd-analyze", "verify", "--man=no", whole, stderr=subprocess.PIPE).stderr
    require(whole.name not in complaints, f"systemd accepts the unit:\n{complaints}")
    settings = {}
    for name, value in re.findall(r"(?m)^(\w+)=(.*)", text):
        settings.setdefault(name, []).extend(value.replace("%C", "/var/cache").split())
    return settings


def groups():
    return [line.partition(":")[0] for line in (SYSTEM / "etc/group").read_text().splitlines()]


def require_permissions(settings, variables):
    """What the unit's sandbox would refuse, unless an override allows it."""
    if folder := variables.get("KVASIR_KV_DISK", "").partition(",")[0]:
        require(f"-{folder}" in settings.get("ReadWritePaths", ()), f"the service may write to {folder}, and starts without it")
        require(os.stat(in_system(folder)).st_mode & 0o070 == 0o070, f"a group may write to {folder}")
        require(set(settings.get("SupplementaryGroups", ())) & set(groups()), "the service is in that group")
    if int(variables.get("KVASIR_PORT", 8080)) < 1024:
        for name in ("AmbientCapabilities", "CapabilityBoundingSet"):
            require("CAP_NET_BIND_SERVICE" in settings.get(name, ()), f"{name} allows a low port")


def start_unit():
    settings = unit_settings()
    credentials = SYSTEM / "run/credentials/kvasir.service"
    credentials.mkdir(parents=True, exist_ok=True)
    for name, source in (entry.split(":") for entry in settings["LoadCredential"]):
        source = pathlib.Path(in_system(source))
        (credentials / name).write_text(source.read_text() if source.exists() else "\n")
    lines = settings["Environment"] + pathlib.Path(in_system(*settings["EnvironmentFile"])).read_text().splitlines()
    variables = dict(line.split("=", 1) for line in lines)
    require_permissions(settings, variables)
    if config := variables.get("KVASIR_CONFIG"):  # The server gets a copy, whose paths lead into the throwaway system.
        text = pathlib.Path(in_system(config)).read_text()
        variables["KVASIR_CONFIG"] = "/run/config.ini"
        (SYSTEM / "run/config.ini").write_text(text.replace(" = /", f" = {SYSTEM}/"))
    environment = {**os.environ, **{name: in_system(value) for name, value in variables.items()},
                   "STATE_DIRECTORY": in_system("/var/lib/kvasir"), "HOME": str(SYSTEM),
                   "KVASIR_HOST": "127.0.0.1", "KVASIR_PORT": "8080"}  # The reader's .curlrc sends port 443 there.
    program, *arguments = settings["ExecStart"]
    start_server([SYSTEM / "usr/bin" / program, *arguments], environment)


def systemctl(*words):
    match words:
        case ["daemon-reload"]:
            unit_settings()
        case ["enable", "--now", "kvasir"] | ["restart", "kvasir"]:
            start_unit()
        case ["disable", "--now", "kvasir"]:
            stop_server()
        case ["clean", "--what=cache", "--what=state", "kvasir"]:
            require(not SERVER_PID.exists(), "the service has stopped")
            settings = unit_settings()
            shutil.rmtree(SYSTEM.joinpath("var/cache", *settings["CacheDirectory"]))
            shutil.rmtree(SYSTEM.joinpath("var/lib", *settings["StateDirectory"]))
        case _:
            no_rule("systemctl", *words)


def dpkg(*words):
    (SYSTEM / "var/lib/dpkg").mkdir(parents=True, exist_ok=True)
    call("dpkg", f"--root={SYSTEM}", f"--log={TOP}/dpkg.log", "--force-not-root", "--force-bad-path", *words)


def sudo(*words):
    match words:
        case ["apt", "install", package] if package.startswith("./"):
            dpkg("--install", package)
        case ["apt", "remove", "kvasir"]:
            dpkg("--remove", "kvasir")
        case ["groupadd", "--system", group]:
            with (SYSTEM / "etc/group").open("a") as file:
                print(f"{group}:x:999:", file=file)
        case ["groupdel", group]:
            require(group in groups(), f"the group {group} exists")
        case ["install", "-d", "-g", group, *others]:  # Only root could give the folder to that group.
            require(group in groups(), f"the group {group} exists")
            sudo("install", "-d", *others)
        case ["systemctl", *others]:
            systemctl(*others)
        case ["journalctl", "-u", "kvasir"]:
            print(SERVER_LOG.read_text())
        case ["env", *variables, "kvasir", "list"]:
            call("env", f"HOME={SYSTEM}", *map(in_system, variables), SYSTEM / "usr/bin/kvasir", "list")
        case [program, *others] if program in FILE_PROGRAMS:
            change_files(program, *map(in_system, others))
        case _:
            no_rule("sudo", *words)


# --- A container engine, reduced to the image's variables and entry point. `./dev test install` builds the image.

def docker(*words):
    recipe = (ROOT / "Containerfile").read_text()
    match words:
        case ["build", "-f", file, "-t", "kvasir", "."]:
            require((ROOT / file).read_text() == recipe, f"{file} describes the image")
        case ["run", "--rm", "-p", "127.0.0.1:8080:8080", "-v", "kvasir:/cache", "kvasir", *arguments]:
            require('ENTRYPOINT ["kvasir"]' in recipe and "EXPOSE 8080" in recipe, "the image runs kvasir on port 8080")
            settings = " ".join(re.findall(r"(?m)^ENV (?!PATH=)(.*)", recipe))
            variables = dict(in_system(word).split("=") for word in settings.split())
            start_server([BINARY, *arguments], {**os.environ, **variables, "HOME": str(SYSTEM), "KVASIR_HOST": "127.0.0.1"})
        case ["volume", "rm", "kvasir"]:
            stop_server()
            require((SYSTEM / "cache/kvasir/kv").is_dir(), "the volume holds the KV")
            shutil.rmtree(SYSTEM / "cache")
        case ["image", "rm", "kvasir"]:
            pass
        case _:
            no_rule("docker", *words)


if __name__ == "__main__":
    if sys.argv[1] in FILE_PROGRAMS:
        change_files(*sys.argv[1:])
    else:
        {"dev": dev, "docker": docker, "other_terminal": other_terminal, "sudo": sudo}[sys.argv[1]](*sys.argv[2:])
