"""`raftlog cluster --reload` in a real terminal: saving is enough, and changes nothing that was acknowledged."""

import json
import os
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support import ROOT
from tests.support.developer import Developer
from tests.support.processes import raftlog

pytestmark = [pytest.mark.real, pytest.mark.slow]

FILES = {
    "shop/__init__.py": "",
    "shop/models.py": "from dataclasses import dataclass\n\n@dataclass\nclass Sale:\n    price: int\n",
    "shop/tax.py": "def with_tax(price):\n    return price\n",
    "shop/core.py": """\
from raftlog import Machine, command, query
from shop.models import Sale

class Shop(Machine):
    sales: list[Sale]

    def __init__(self):
        self.sales = []

    @command
    def sell(self, price: int) -> int:
        from shop.tax import with_tax
        self.sales.append(Sale(with_tax(prise)))
        return len(self.sales)

    @query
    def prices(self) -> list[int]:
        return [sale.price for sale in self.sales]
""",
}
FLAGS = "--machine", "shop.core:Shop", "--reload"


@pytest.fixture
def project(tmp_path):
    (tmp_path / "shop").mkdir()
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    return tmp_path


def test_three_nodes_take_over_edits_and_open_one_debugger(project) -> None:
    with Developer(project, *FLAGS, has_terminal=True) as developer, ThreadPoolExecutor() as threads:
        assert developer.call("sell", price=1).endswith(
            "name 'prise' is not defined (shop/core.py line 13); it has changed nothing"
        )
        developer.reload("shop/core.py", "prise", "price")
        assert developer.call("sell", price=10) == 1
        developer.reload("shop/tax.py", "return price", "breakpoint()\n    return 2 * price")
        sold = threads.submit(developer.call, "sell", price=20)
        developer.expect(r"tax\.py\(\d\)with_tax\(\)\n.*\n\(Pdb\) ")
        developer.type("p price + 1000")
        developer.expect("1020")
        developer.type("quit")
        assert sold.result() == 2

        # Undoing the edit ends the debugger that is open then.
        sold = threads.submit(developer.call, "sell", price=30)
        developer.expect(r"with_tax\(\)\n.*\n\(Pdb\) ")
        developer.reload("shop/tax.py", "breakpoint()\n    return 2 * price", "return price")
        assert (sold.result(), developer.call("sell", price=5)) == (3, 4)

        developer.edit("shop/models.py", "price: int", "price: int\n    note: str")
        developer.expect("missing required field `note`.*\nnot reloaded")
        assert developer.call("prices") == [10, 40, 60, 5]
        assert raftlog("compare", "--dir", project / "data").code == 0
    assert developer.shown.count("with_tax()\n") == 2
    assert developer.shown.count("NameError") == 1
    assert developer.finish() == 0


def test_a_single_node_keeps_serving_the_old_code_after_each_failure(project) -> None:
    (project / "shop/core.py").write_text(FILES["shop/core.py"].replace("prise", "price"))
    (project / "old_core.py").write_text(FILES["shop/core.py"])
    with Developer(project, *FLAGS, "--nodes", "1") as developer:
        assert developer.call("sell", price=10) == 1
        developer.edit("shop/core.py", "-> list[int]:", "-> list[int]")
        developer.expect(r'core\.py", line 17\n.*\n.*\nSyntaxError: .*\nnot reloaded')
        assert raftlog("kill", "n1", "--dir", project / "data").code == 0
        developer.expect("runs again")
        assert developer.call("prices") == [10]
        developer.edit("shop/core.py", "-> list[int]", "-> list[int]:")
        developer.expect("the files have the running code again")

        developer.edit("shop/tax.py", "return price", "return price +")
        developer.expect(r'tax\.py", line 2\n.*\n.*\nSyntaxError: .*\nnot reloaded')
        developer.edit("shop/tax.py", "return price +", "return price")
        developer.expect("the files have the running code again")

        developer.edit("shop/core.py", "sales", "orders")
        developer.expect(
            "Shop.sales would be lost: it holds data, and Shop has orders instead.*\nnot reloaded"
        )
        assert developer.call("prices") == [10]
        developer.edit("shop/core.py", "orders", "sales")
        developer.expect("the files have the running code again")

        (project / "shop/inner").mkdir()
        (project / "shop/core.py").rename(project / "shop/inner/store.py")
        developer.expect("shop.core:Shop is now shop.inner.store:Shop\n(.*\n)*reloaded in")
        developer.edit("shop/inner/store.py", "class Shop(Machine):", "class Store(Machine):")
        developer.expect('add the line `name = "Shop"` to the class Store.*\nnot reloaded')
        developer.reload("shop/inner/store.py", "(Machine):", '(Machine):\n    name = "Shop"')
        assert developer.call("prices") == [10]
    assert json.loads((project / "data/cluster.json").read_text())["machine"] == "shop.inner.store:Store"


@pytest.mark.accept
def test_fields_and_commands_change_in_a_state_machine_after_the_first(project) -> None:
    (project / "shop/core.py").write_text(FILES["shop/core.py"].replace("prise", "price"))
    with Developer(project, "--machine", "kv", "--machine", "shop.core:Shop", "--reload") as developer:
        assert developer.call("sell", price=10) == 1
        developer.reload("shop/models.py", "price: int", "price: int\n    note: str = ''")
        developer.reload("shop/core.py", "def sell", "def add")
        assert developer.call("add", price=20) == 2
        developer.reload("shop/models.py", "\n    note: str = ''", "")
        assert developer.call("prices") == [10, 20]
    assert developer.shown.count("warning: the new code drops Shop.sales[...].note") == 1


LINGERING = """\
import threading
from raftlog import Machine, query

threading.Thread(target=threading.Event().wait).start()

class App(Machine):
    version = 1

    def migrate(self, old):
        raise LookupError("no way")

    @query
    def read(self) -> int:
        return 1
"""


def test_a_thread_of_the_class_a_deleted_folder_and_a_failed_migration(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}/my-src{os.pathsep}{ROOT}")
    (folder := tmp_path / "my-src").mkdir()
    (folder / "app.py").write_text(LINGERING)
    with Developer(tmp_path, "--machine", "app:App", "--reload", "--nodes", "1") as developer:
        shutil.rmtree(folder)
        developer.expect("there is no module 'app'.*\nnot reloaded")
        folder.mkdir()
        (folder / "app.py").write_text(LINGERING.replace("return 1", "return 2"))
        developer.expect("reloaded in")
        assert developer.call("read") == 2
        successor = "Old = App\nclass App(Old, predecessor=Old):\n    version = 2\n"
        developer.edit("my-src/app.py", "return 2\n", f"return 2\n{successor}")
        developer.expect("LookupError: no way(.*\n)+not reloaded completely")
    assert "exiting without these threads" in (tmp_path / "data/n1.log").read_text()
    assert developer.finish() == 0
