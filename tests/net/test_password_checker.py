"""What the password checker remembers, and whose turn it is."""

from __future__ import annotations

from collections import Counter

import bcrypt
import trio
import trio.testing

from net.proxy.checker_protocol import WAIT_S_MAX
from net.proxy.passwords import checker, hashes
from net.proxy.passwords.checker import Checker, UsersFile


class Slow:
    """Takes 0.1 s; a hash is its own password."""

    def __init__(self) -> None:
        self.count, self.broken, self.checker = 0, False, Checker(self._compare)

    async def _compare(self, password: bytes, hashed: str) -> bool:
        self.count += 1
        await trio.sleep(0.1)
        if self.broken:
            raise OSError
        return password == hashed.encode()

    async def ask(self, file, password, client="a", user=b"ann", answers=None):
        status = await self.checker.decide(file, client, user, password.encode())
        (Counter() if answers is None else answers)[status] += 1
        return status


def run(main):
    trio.run(main, Slow(), clock=trio.testing.MockClock(autojump_threshold=0))


def test_a_login_is_hashed_once_for_a_bounded_time():
    async def main(slow):
        file, answers = UsersFile("t", {"ann": "right"}), Counter()
        for _ in range(2):
            async with trio.open_nursery() as nursery:
                for password in ("right", "wrong") * 200:
                    nursery.start_soon(slow.ask, file, password, "a", b"ann", answers)
        assert (answers, slow.count) == ({200: 400, 401: 400}, 2)
        assert await slow.ask(file, "right", user=b"nobody") == 401 and slow.count == 3
        await trio.sleep(checker.REMEMBERED_S)
        slow.broken = True
        assert await slow.ask(file, "right") == 503
        slow.broken = False
        assert await slow.ask(file, "right") == 200

    run(main)


def test_a_flood_delays_other_clients_files_and_tenants_by_a_few_checks():
    async def main(slow):
        flooded, answers = [UsersFile("t", {"ann": "right"}) for _ in range(6)], Counter()
        async with trio.open_nursery() as nursery:
            for number in range(200):
                nursery.start_soon(slow.ask, flooded[0], str(number), "flood", b"ann", answers)
                for file in flooded[1:]:
                    nursery.start_soon(slow.ask, file, str(number), str(number), b"ann", answers)
            await trio.sleep(0.01)
            others = [UsersFile(tenant, {"ann": "right"}) for tenant in ("other", "t")]
            for file, wait_s in zip([*others, flooded[0]], (0.11, 0.5, 1.0), strict=True):
                with trio.fail_after(wait_s):
                    assert await slow.ask(file, "right") == 200
        assert set(answers) == {401, 429} and trio.current_time() < WAIT_S_MAX + 1
        assert not any(file.checks or file.waiting for file in flooded)

    run(main)


def test_bcrypt_as_other_programs_write_it():
    long = b"a" * 72
    assert hashes.matches(long + b"ignored", bcrypt.hashpw(long, bcrypt.gensalt(4)).decode())
    hashed = bcrypt.hashpw(b"a", b"$2b$04$" + b"." * 22).decode()
    assert hashes.matches(b"a", f"{hashed[:28]}/{hashed[29:]}")
