"""A restored store goes on a second time from one state, and must not take the first time's receipts."""

import pytest
from click.testing import CliRunner

import openmessaging.blocking as oms
from openmessaging.cli.backup import command as backup
from openmessaging.cli.restore import command as restore


def test_a_receipt_from_before_a_restore_settles_nothing(tmp_path):
    def run(command, *arguments):
        assert CliRunner().invoke(command, list(map(str, arguments))).exit_code == 0

    with oms.connect(str(tmp_path / "original")) as mq, mq.create_pull_consumer("orders", group="kitchen"):
        pass
    run(backup, tmp_path / "backup", "--store", tmp_path / "original")
    receipts = []
    for name in ("original", "first", "second"):
        if name != "original":
            run(restore, tmp_path / "backup", "--store", tmp_path / name)
        with oms.connect(str(tmp_path / name)) as mq, mq.create_pull_consumer("orders", group="kitchen") as consumer:
            mq.send("orders", name.encode())
            message = consumer.receive(timeout=30)
            assert message.receipt.lease_id not in [each.lease_id for each in receipts]
            for receipt in receipts:
                with pytest.raises(oms.OMSRuntimeException, match="1418"):
                    consumer.ack(receipt)
            receipts.append(message.receipt)
            message.ack()
