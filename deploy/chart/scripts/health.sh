# Every node must be ready and able to commit. Like the kubelet's probes, this sends no credentials and verifies no certificate.
for url in $URLS; do
    for check in readyz healthz; do
        echo "$url/$check"
        curl --silent --show-error --fail-with-body --insecure --noproxy '*' --write-out '\n' \
            --max-time 10 --retry 30 --retry-delay 1 --retry-max-time 60 --retry-all-errors "$url/$check"
    done
done
