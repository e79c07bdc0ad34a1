"""Runs tasks with Celery as it comes: a worker, results by `rpc://`, delays and retries. The worker is this program as well."""

import json
import os
import subprocess
import sys
import time

from checks import PATIENCE_S, expect, expect_equal

# Beside this program there is another `amqp` than the library that Celery is to find.
sys.path = [folder for folder in sys.path if os.path.abspath(folder) != os.path.dirname(os.path.abspath(__file__))]

import celery  # noqa: E402

SETTINGS = {
    "defaults": {},
    # Celery delays their tasks by exchanges and queues of its own.
    "quorum_queues": {
        "task_default_queue": "quorum",
        "task_default_exchange": "quorum",
        "task_default_exchange_type": "topic",
        "task_default_queue_type": "quorum",
        "broker_transport_options": {"confirm_publish": True},
    },
}


def application(url, kind):
    app = celery.Celery("tasks", broker=url, backend="rpc://")
    app.conf.update(broker_connection_retry_on_startup=True, **SETTINGS[kind])

    @app.task(name="add")
    def add(one, other):
        return one + other

    @app.task(name="now")
    def now():
        return time.time()

    @app.task(name="flaky", bind=True)
    def flaky(self):
        if self.request.retries < 2:
            raise self.retry(countdown=1)
        return self.request.retries

    return app, add, now, flaky


def check(url, kind):
    _, add, now, flaky = application(url, kind)
    worker = subprocess.Popen([sys.executable, __file__, url, kind], stdout=sys.stderr)
    try:
        results = [add.delay(number, number) for number in range(50)]
        # The first one waits for the worker to start.
        got = [result.get(timeout=9 * PATIENCE_S) for result in results]
        expect_equal(got, [2 * number for number in range(50)], "results")
        # More waiting tasks than the worker's prefetch.
        for _ in range(20):
            now.apply_async(countdown=3600)
        began = time.time()
        expect(now.apply_async(countdown=1).get(timeout=PATIENCE_S) >= began + 1, "a task ran before its time")
        expect_equal(flaky.delay().get(timeout=PATIENCE_S), 2, "retries")
        expect_equal(celery.chain(add.s(1, 2), add.s(3))().get(timeout=PATIENCE_S), 6, "a chain")
    finally:
        worker.terminate()
        worker.wait()


def main(url):
    passed, failed = [], {}
    for kind in SETTINGS:
        try:
            check(url, kind)
            passed.append(kind)
        except Exception as problem:  # every failure belongs in the report
            failed[kind] = repr(problem)
    print(json.dumps({"client": f"celery {celery.__version__}", "passed": passed, "failed": failed}))
    return 1 if failed else 0


if __name__ == "__main__":
    if len(sys.argv) > 2:
        application(*sys.argv[1:3])[0].worker_main(["worker", "--pool=threads", "--concurrency=2", "--loglevel=WARNING"])
    else:
        sys.exit(main(sys.argv[1]))
