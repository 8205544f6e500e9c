"""`balancer why` and `status --cluster` at a balancer that has had no traffic."""

from pathlib import Path

from balancer.cluster.store.responses import KeyValue
from tests.support.virtual.deploying import BLUE, file
from tests.support.virtual.fleet import Fleet


def test_why_finds_a_visitors_request_at_another_balancer(tmp_path: Path) -> None:
    with Fleet(tmp_path).machines(file(BLUE)) as (idle, holder, lost):
        for backend in holder.virtual.backends():
            backend.connects = "refuse"
        holder.virtual.ask("/reset/secret-link", source="198.51.100.7")
        holder.virtual.ask("/other", source="198.51.100.8")
        stored: list[KeyValue] = []

        async def record() -> None:
            async with idle.client.watch("/balancer/deploy/", prefix=True) as watch:
                async for event in watch:
                    stored.append(event.kv)

        recording = idle.virtual.loop.create_task(record())
        idle.virtual.advance(1)
        _, row = idle.done("why", "--client", "::ffff:198.51.100.7").splitlines()
        recording.cancel()
        assert "/reset/secret-link from 198.51.100.7" in row
        assert row.split()[2] == "n2"
        assert "at balancer n2" in idle.done("why", row.split()[3])
        assert any(each.value for each in stored)
        assert not [each for each in stored if b"secret-link" in each.value or b"198.51.100" in each.value]
        assert idle.done("why", "--local") == "no request has failed, was repeated or was slow\n"
        assert idle.command("why", "--client", "shop.example").exit_code == 1

        lost.wire.cut()
        idle.virtual.advance(10)
        assert "balancer n3 was not asked" in idle.done("why")
        assert "balancer n3 was not asked" in idle.command("why", "unknown-id").output
        assert "balancer n2 was not asked" in lost.done("why")


def test_the_table_of_balancers_adds_up_their_traffic(tmp_path: Path) -> None:
    with Fleet(tmp_path).machines(file(BLUE), ("n1", "n2")) as (first, second):
        for _ in range(90):
            for machine in (first, second, second):
                machine.virtual.ask("/")
            first.virtual.advance(1)
        lines = first.done("status", "--cluster").splitlines()
        rates = [float(line.split()[-3]) for line in lines if line.startswith(("n1 ", "n2 "))]
        assert min(rates) > 0
        assert f"all together: {sum(rates):g} req/s, 0 errors/s" in lines
