"""Pastes start/secure-cluster.md into one shell, and checks the cluster before the last block stops it."""

import re

from shell import ROOT, Job

CHECKS = r"""
refused() { if "${@:2}" 2> error; then return 1; fi; grep -i "$1" error; }
refused authorization mainstem pub orders.new anonymous
refused permission as_user app stream rm ORDERS --force
refused certificate env NATS_CA=cluster-ca.pem mainstem pub orders.new untrusted
for port in 8883 5671 61614 9092 9080; do
  openssl s_client -brief -connect 127.0.0.3:$port -CAfile server-ca.pem \
    -verify_ip 127.0.0.3 -x509_strict -verify_return_error
done
curl -fsS --cacert server-ca.pem -u admin:$(cat admin.password) https://127.0.0.2:9080/api/v1/streams | grep ORDERS
mosquitto_pub -h 127.0.0.1 -p 8883 --cafile server-ca.pem -u app -P $(cat app.password) -t orders/new -m 'a pen' -q 1
kcat -b 127.0.0.2 -X security.protocol=SASL_SSL -X ssl.ca.location=server-ca.pem -X sasl.mechanism=SCRAM-SHA-256 \
  -X sasl.username=admin -X sasl.password=$(cat admin.password) -t ORDERS -C -c 3 -f 'kafka: %s\n'
ss -Hltn
"""


def run() -> None:
    page = (ROOT / "docs/start/secure-cluster.md").read_text()
    *steps, clean_up = re.findall(r"```sh\n(.*?)```", page, re.DOTALL)
    job = Job("".join([*steps, CHECKS, clean_up]))
    assert job.wait() == 0, "a command failed"
    for text in ("[1] orders.new: a book", "[2] orders.new: a lamp", "kafka: a pen"):
        assert text in job.output, text
    # A listener that the page does not know would accept passwords without TLS.
    ports = set(map(int, re.findall(r"^LISTEN .*?:(\d+) ", job.output, re.MULTILINE)))
    assert ports == {4222, 8883, 5671, 61614, 9092, 9080, 6222, 8222}, ports
