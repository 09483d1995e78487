"""Tests of what needs no servers: `python3 -B scripts/peers/tests.py`."""

import os
import tempfile
import unittest
from pathlib import Path

import report
from nats import RATE, told
from processes import Failed, Servers, run, running
from profile_bench import samples_of
from stall_probe import TIMER_SECONDS, Stalls
from workload import WORKLOADS, percentiles

ONE_CLIENT = (
    "NATS JetStream synchronous publisher stats: 1,786 msgs/sec ~ 78 KiB/sec ~ min: 612.40us ~ "
    "avg: 1,270.11us ~ max: 9,001.00us ~ P50: 1,121.73us ~ P90: 2,000us ~ P99: 3,654.32us ~ "
    "P99.9: 8,000us\n"
)
MANY_CLIENTS = (
    "  [1] 4,118 msgs/sec ~ 402 KiB/sec ~ P50: 1us ~ P99: 2us (5,000 msgs)\n\n"
    " NATS JetStream asynchronous publisher aggregated stats: 64,941 msgs/sec ~ 6.2 MiB/sec\n"
    " message rates min 4,118 | avg 4,340 | max 4,655 | stddev 170 msgs\n"
)


class Tools(unittest.TestCase):
    def test_the_rate_of_all_clients_together_is_taken(self):
        self.assertEqual(told(RATE, ONE_CLIENT), 1_786)
        self.assertEqual(told(RATE, MANY_CLIENTS), 64_941)

    def test_what_our_own_loads_print_are_figures(self):
        printed = "a warning\np50_ms 1.2500\np999_ms 12.0000\n"
        self.assertEqual(percentiles(printed), {"p50_ms": 1.25, "p999_ms": 12.0})

    def test_output_without_a_rate_is_a_failure(self):
        with self.assertRaises(Failed):
            told(RATE, "nats: error: no responders")

    def test_only_late_timers_count_as_pauses_and_no_timers_give_no_figure(self):
        figures = Stalls(lateness_seconds=[0, 0, 0, TIMER_SECONDS]).figures()
        self.assertAlmostEqual(figures["paused_percent"], 20)
        self.assertEqual(Stalls(lateness_seconds=[0.001]).figures()["paused_percent"], 0)
        self.assertEqual(Stalls().figures(), {})


class Profiles(unittest.TestCase):
    def test_a_sample_counts_for_its_process_and_the_work_in_its_stack(self):
        kernel, user = "ffffffff81000000", "3ac64a3"
        stacks = [
            ("disk", 7, [f"{kernel} schedule", f"{kernel} ext4_sync_file"]),
            ("disk", 0, [f"{kernel} blk_mq_end_request", f"{kernel} do_idle"]),
            ("thread switches", 7, [f"{kernel} schedule", f"{kernel} futex_wait"]),
            ("other kernel", 7, [f"{kernel} asm_exc_page_fault"]),
            ("Raft", 7, [f"{user} <openraft::Raft<A, tokio::B>>::vote", "0 [unknown]"]),
            ("other code", 7, [f"{user} <node_core::Keys<tokio::B>>::get"]),
            ("load", 8, [f"{kernel} tcp_sendmsg"]),
            ("idle", 0, [f"{kernel} pv_native_safe_halt"]),
        ]
        script = "".join(
            f"{pid:5} 12.500000: \n" + "".join(f"\t {frame}\n" for frame in frames) + "\n"
            for _, pid, frames in stacks
        )
        columns = [sample.column(["7"], "8") for sample in samples_of(script)]
        self.assertEqual(columns, [column for column, _, _ in stacks])


class Processes(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)

    def test_servers_are_gone_after_an_error(self):
        pids = []
        with self.assertRaises(KeyError), Servers(self.folder) as servers:
            servers.start(["sleep", 600])
            pids = [process.pid for process in servers._processes]
            self.assertGreater(servers.usage().rss_bytes_max, 0)
            raise KeyError
        self.assertEqual(len(pids), 1)
        with self.assertRaises(ProcessLookupError):
            os.kill(pids[0], 0)

    def test_a_server_that_has_ended_is_told_with_its_last_words(self):
        with Servers(self.folder) as servers:
            servers.start(["sh", "-c", "echo no such port"])
            servers._processes[0].wait()
            with self.assertRaisesRegex(Failed, "no such port"):
                servers.usage()

    def test_a_load_that_ends_before_it_was_measured_is_a_failure(self):
        with self.assertRaisesRegex(Failed, "full"):
            with running(["sh", "-c", "echo full"], self.folder / "log") as load:
                load.wait()

    def test_a_command_that_fails_or_is_not_there_is_a_failure(self):
        with self.assertRaisesRegex(Failed, "why"):
            run(["sh", "-c", "echo why >&2; exit 3"])
        with self.assertRaises(Failed):
            run([self.folder / "nothing"])


class Report(unittest.TestCase):
    def test_a_peer_is_told_with_the_ratio_of_medians(self):
        workload = next(one for one in WORKLOADS if one.kind == "latency")
        results = {
            (workload.name, "Quipu"): [{"p50_ms": 0.5}, {"p50_ms": 9.0}, {"p50_ms": 0.7}],
            (workload.name, "Other"): [{"p50_ms": 1.4, "p99_ms": None}],
        }
        beside = {"Quipu": "Quipu", "Other": "Quipu", "Absent": "Quipu"}
        lines = report.table(results, beside).splitlines()
        row = next(line for line in lines if workload.name in line)
        cells = [cell.strip() for cell in row.strip("|").split("|")]
        self.assertEqual(cells, [workload.name, "p50, ms", "0.700", "1.40 (0.500)", "-"])

    def test_numbers_are_rounded_before_their_decimals_are_chosen(self):
        values = [0, 0.0002, 0.0512, 0.9996, 9.996, 52_849, 1_234_567]
        shown = [report.number(value) for value in values]
        self.assertEqual(shown, ["0", "<0.001", "0.051", "1.00", "10.0", "52,800", "1,230,000"])

    def test_only_what_is_between_the_marks_of_a_file_is_replaced(self):
        with tempfile.TemporaryDirectory() as folder:
            page = Path(folder) / "page.md"
            page.write_text(f"# A\n{report.BEGIN}\nold\n{report.END}\nafter\n")
            report.write_file(page, "new\n")
            self.assertEqual(page.read_text(), f"# A\n{report.BEGIN}\nnew\n{report.END}\nafter\n")

    def test_a_file_without_marks_is_left_alone(self):
        with tempfile.TemporaryDirectory() as folder:
            page = Path(folder) / "page.md"
            page.write_text("# A\n")
            with self.assertRaises(Failed):
                report.write_file(page, "new\n")
            self.assertEqual(page.read_text(), "# A\n")


if __name__ == "__main__":
    unittest.main()
