import tempfile
import unittest
from pathlib import Path

from report import Outcome, Result, read_chart, read_junit


def read(text: str) -> list[Result]:
    with tempfile.NamedTemporaryFile("w") as file:
        print(text, file=file, flush=True)
        return read_junit(Path(file.name))


def read_case(body: str) -> Result:
    (result,) = read(f'<testsuites><testcase classname="p" name="a::b" time="1.5">{body}</testcase></testsuites>')
    return result


class ReportTest(unittest.TestCase):
    def test_a_case_without_a_failure_has_passed(self) -> None:
        self.assertEqual(read_case(""), Result("p a::b", Outcome.PASSED, 1.5))

    def test_a_failure_keeps_its_output_without_the_backtrace(self) -> None:
        stderr = "Error: 7 is lost\nStack backtrace:\n   0: main\n      at main.rs\nlast"
        result = read_case(f'<failure type="exit"/><system-out>first</system-out><system-err>{stderr}</system-err>')
        self.assertEqual((result.outcome, result.output), (Outcome.FAILED, "first\nError: 7 is lost\nlast\nexit"))

    def test_a_test_that_hangs_or_cannot_start_has_failed(self) -> None:
        for body in ('<failure type="test timeout"/>', "<error/>"):
            self.assertEqual(read_case(body).outcome, Outcome.FAILED)

    def test_a_test_that_passes_its_retry_is_flaky(self) -> None:
        result = read_case("<flakyFailure><system-err>refused</system-err></flakyFailure>")
        self.assertEqual((result.outcome, result.output.strip()), (Outcome.FLAKY, "refused"))

    def test_a_property_test_that_passes_its_retry_has_failed(self) -> None:
        result = read_case("<flakyFailure><system-err>minimal failing input: [1]</system-err></flakyFailure>")
        self.assertEqual(result.outcome, Outcome.FAILED)

    def test_a_missing_or_truncated_report_has_no_results(self) -> None:
        self.assertEqual(read("<testsuites><testcase"), [])
        self.assertEqual(read_junit(Path(__file__).with_name("missing.xml")), [])

    def test_chart_cases_are_read_from_lines(self) -> None:
        self.assertEqual(
            read_chart(["     Running tests/chart", "test one ... ok (3 s)", "no pod", "test two ... FAILED"]),
            [Result("tests/chart one", Outcome.PASSED, 3), Result("tests/chart two", Outcome.FAILED, output="no pod")],
        )


if __name__ == "__main__":
    unittest.main()
