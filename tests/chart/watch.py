"""A local copy of all objects of one kind. Listing them several times a second would take CPU from the brokers."""

import http.client
import threading
import time
from contextlib import suppress

from api import Api, Object, Refused, path


class Watch:
    def __init__(self, api: Api, kind: str) -> None:
        self.items: list[Object] = []
        threading.Thread(target=self._run, args=(api, path(kind, "")), name=f"watch {kind}", daemon=True).start()

    def _run(self, api: Api, address: str) -> None:
        while True:
            with suppress(OSError, ValueError, http.client.HTTPException, Refused):
                self._follow(api, address)
            time.sleep(0.1)

    def _follow(self, api: Api, address: str) -> None:
        """Returns when the API server ends the watch."""
        listed = api.call("GET", address)
        self.items = listed["items"]
        by_id = {item["metadata"]["uid"]: item for item in self.items}
        for event in api.stream(f"{address}?watch=true&resourceVersion={listed['metadata']['resourceVersion']}"):
            if event["type"] == "ERROR":
                return
            uid = event["object"]["metadata"]["uid"]
            by_id[uid] = event["object"]
            if event["type"] == "DELETED":
                del by_id[uid]
            self.items = list(by_id.values())
