"""Frees the annotations of our functions when their module has run. They take 5 MB of a small daemon.

Python keeps a function and a code object for each annotated function, and a daemon never calls them. Freed at once,
their memory serves the next module. Classes keep their annotations, because msgspec reads them.
"""

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import FunctionType, ModuleType

_READ_BY_PYDANTIC = "balancer.config.schema."


class LeanLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        if not module.__name__.startswith(_READ_BY_PYDANTIC):
            _drop_annotations(module)


def _drop_annotations(module: ModuleType) -> None:
    namespace = vars(module)
    classes = [each for each in namespace.values() if isinstance(each, type) and each.__module__ == module.__name__]
    for owner in (module, *classes):
        for member in vars(owner).values():
            function = _function_in(member)
            if isinstance(function, FunctionType) and function.__globals__ is namespace:
                function.__annotate__ = None


def _function_in(member: object) -> object:
    if isinstance(member, classmethod | staticmethod):
        return member.__func__
    return member.fget if isinstance(member, property) else member


class _Finder:
    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, _target: ModuleType | None = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name.startswith("balancer.") else None
        if spec is not None and type(spec.loader) is SourceFileLoader:
            spec.loader = LeanLoader(name, spec.loader.path)
        return spec


def install() -> None:
    """Applies to the modules that this process and its forks import from now on."""
    sys.meta_path.insert(sys.meta_path.index(PathFinder), _Finder)
