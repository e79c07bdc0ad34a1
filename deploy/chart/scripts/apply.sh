# Helm starts this hook without waiting for the pods. They may still be starting, run a release without `mainstem apply`, or lack
# this revision's users and accounts, so most failures are retried. Each attempt continues where the previous one stopped.
readonly INVALID_FILES=78 TIMED_OUT=124 RETRY_DELAY=2
read -ra urls <<<"$URLS"
previous=
attempt=0
while ((remaining = TIMEOUT - SECONDS, remaining > 0)); do
    url=${urls[attempt++ % ${#urls[@]}]}
    status=0
    output=$(timeout "$remaining" mainstem apply --url "$url" "$@" 2>&1) || status=$?
    [[ $output == "$previous" ]] || echo "$output"
    if ((status == 0)); then
        exit 0
    elif ((status == INVALID_FILES)) || [[ $output == *"cannot change in place"* ]]; then
        echo "correct apply.resources or apply.files, and upgrade again"
        exit 1
    elif [[ $output == *"add --take-over-from"* ]]; then
        echo "to move another set's resources to this release, name that set in apply.takeOverFrom"
        exit 1
    elif [[ $output == *--allow-data-loss* ]]; then
        echo "to accept the loss of messages, upgrade once with --set apply.allowDataLoss=true"
        exit 1
    elif ((status != TIMED_OUT)) && [[ $output != "$previous" ]]; then
        echo "retrying for up to $((TIMEOUT - SECONDS)) s"
    fi
    previous=$output
    sleep "$RETRY_DELAY"
done
echo "not all resources were applied within apply.timeoutSeconds ($TIMEOUT). The next upgrade applies the rest"
exit 1
