"""The decoder gives what a plain one gives, and reuses unchanged routes and pools."""

import msgspec

from balancer.config.load import load
from balancer.config.model import Config
from balancer.daemon.loading.answer_decoder import AnswerDecoder
from balancer.daemon.loading.file_contents import FileContents
from balancer.daemon.loading.loader_messages import BadConfig, GoodConfig


def site(**ports: int) -> Config:
    routes = "".join(f"  - {{name: {name}, match: {{hosts: [{name}.test]}}, pool: {name}}}\n" for name in ports)
    pools = "".join(f"  {name}: {{backends: ['127.0.0.1:{port}']}}\n" for name, port in ports.items())
    text = f"workers: 2\nlisteners: {{web: {{bind: '127.0.0.1:80'}}}}\nroutes:\n{routes}pools:\n{pools}"
    return load(text.encode(), "site.yaml", {}).config


def test_each_answer_equals_the_one_that_was_sent() -> None:
    decoder = AnswerDecoder()
    for answer in (
        GoodConfig(site(a=1, b=2), ("a warning",), {"/page": b"text"}, ("disabled",), memo=b"memo"),
        BadConfig(("a problem",)),
        GoodConfig(site(b=2, c=3, a=4)),
        FileContents({"/page": b"text"}),
        GoodConfig(Config(listeners=(), routes=(), pools=())),
        GoodConfig(site(a=1)),
    ):
        assert decoder.decode(msgspec.msgpack.encode(answer)) == answer


def test_only_edited_parts_are_new_objects() -> None:
    first = site(a=1, b=2)
    decoder = AnswerDecoder(first)
    second = decoder.decode(msgspec.msgpack.encode(GoodConfig(site(a=1, b=3)))).config
    assert [now is was for now, was in zip(second.routes, first.routes, strict=True)] == [True, True]
    assert [now is was for now, was in zip(second.pools, first.pools, strict=True)] == [True, False]
    third = decoder.decode(msgspec.msgpack.encode(GoodConfig(site(a=4, b=3)))).config
    assert [now is was for now, was in zip(third.pools, second.pools, strict=True)] == [False, True]
