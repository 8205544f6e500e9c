"""Starts further Python processes of the balancer, and decides where they find their modules.

Invariant: our processes never import modules from the current folder, or from the root of a git clone. Otherwise, a
file called `yaml.py` there would replace the library. By default, Python searches both folders first: `python -m` and
an empty entry in PYTHONPATH add the current folder to sys.path, and an editable install adds the root of the clone.
This module runs before they are removed, so it imports only modules that are built in, or loaded at each start.
"""

import gc
import os
import site
import sys

IS_LINUX = sys.platform == "linux"
URGENT = -10
"""The priority of cluster members (nice). Ordinary processes have 0."""
_HOME = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))
"""The folder that contains this package."""


def interpreter() -> list[str]:
    """Return the words that run a script with our Python, without its folder in sys.path."""
    return [sys.executable, "-P"]


def command(module: str, *arguments: str) -> list[str]:
    """Return the command line that runs a module of this package in a new process. Start the process with the
    environment that `environ` returns.
    """
    return [*interpreter(), os.path.join(_HOME, "balancer", "python_process.py"), module, *arguments]


def environ() -> dict[str, str]:
    """Return our environment without the relative entries of PYTHONPATH."""
    found = dict(os.environ)
    if "PYTHONPATH" in found:
        found["PYTHONPATH"] = os.pathsep.join(filter(os.path.isabs, found["PYTHONPATH"].split(os.pathsep)))
    return found


def environ_of(user: int, *, starter: int) -> dict[str, str]:
    """Return the environment for a program of the operator that runs as `user`.

    After a change of the user, the variables still describe root. A service of systemd may have no HOME at all.
    """
    import pwd

    found = environ()
    if user != starter or "HOME" not in found:
        try:
            account = pwd.getpwuid(user)
        except KeyError:  # a container can run with an id that has no account
            return found
        found.update(HOME=account.pw_dir, USER=account.pw_name, LOGNAME=account.pw_name)
    return found


def balancer() -> list[str]:
    """Return the command line with which people and other programs run this installation of `balancer`."""
    script = os.path.abspath(sys.argv[0])
    if os.path.basename(script) != "balancer":
        script = os.path.join(os.path.dirname(os.path.abspath(sys.executable)), "balancer")
    return [script] if os.access(script, os.X_OK) and os.path.isfile(script) else command("balancer")


def use_installed_modules() -> None:
    """Keep only these entries of sys.path: folders with installed modules, and absolute entries of PYTHONPATH.

    This removes the current folder, relative entries of PYTHONPATH, the folder of the running script and the root of a
    clone. Our own modules are found without these entries.
    """
    named = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    foreign = {_real_path(folder) for folder in ("", *named) if not os.path.isabs(folder)}
    foreign.add(os.path.dirname(_real_path(sys.argv[0])))
    if os.path.exists(os.path.join(_HOME, "pyproject.toml")):
        foreign.add(_HOME)
    sys.path[:] = [folder for folder in sys.path if _real_path(folder) not in foreign or _has_installed(folder)]


def _real_path(path: str) -> str:
    try:
        return os.path.realpath(path)
    except FileNotFoundError:  # the current folder has been deleted, perhaps months after the daemon's start
        return path


def _has_installed(folder: str) -> bool:
    """Whether Python or pip installed modules in this folder."""
    of_python = (os.path.dirname(os.__file__), *site.getsitepackages(), site.getusersitepackages())
    if folder.startswith(of_python):
        return True
    try:
        names = os.listdir(folder)
    except OSError:
        return False
    # `pip install --target` creates a folder with such a name beside the modules.
    return any(name.startswith("balancer-") and name.endswith(".dist-info") for name in names)


def pid_namespace() -> str:
    """Return a text that two processes share only if a process id means the same to both, or "" if /proc hides it."""
    try:
        with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as boot:
            return f"{boot.read().strip()} {os.readlink('/proc/self/ns/pid')}"
    except OSError:
        return ""


def collect_rarely() -> None:
    """Run the garbage collector only after every 50,000 allocations. Python's default is 2,000.

    Requests free their memory by reference counting, so a collection finds little. Each collection delays everything
    else in the process.
    """
    gc.set_threshold(50_000, 20, 50)


class _PermanentImports:
    def __enter__(self) -> None:
        gc.disable()

    def __exit__(self, *_: object) -> None:
        gc.freeze()
        gc.enable()


def permanent_imports() -> _PermanentImports:
    """Hide all objects that exist at the end of the block from the garbage collector. Only for the start of a process.

    Modules live as long as their process. The collector would visit their objects in vain: during the imports, after
    the start, and several times at the exit.
    """
    return _PermanentImports()


def run_urgently(pid: int = 0) -> None:
    """Give a process priority on a busy machine. `pid` is the id of the process, or 0 for this process. Only root, or a
    process with a special permission, can do this. Without this permission, or if the process has ended, nothing
    changes.

    A cluster member needs little CPU time, but must never wait for the CPU. If heartbeats are late, the cluster elects
    another leader. After a restart of all members, programs such as Patroni wait only 10 s for the first answer.
    """
    try:
        os.setpriority(os.PRIO_PROCESS, pid, min(os.getpriority(os.PRIO_PROCESS, pid), URGENT))
    except OSError:
        return


def _run(module: str) -> None:
    """Run `module` in the new process that `command` started."""
    collect_rarely()
    use_installed_modules()
    from runpy import run_module

    sys.path.insert(0, _HOME)  # parent and child must use the same package, even if another version is installed
    import balancer  # noqa: F401 - from now on its modules are found without sys.path

    del sys.path[0]
    run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    del sys.argv[0]
    _run(sys.argv[0])
