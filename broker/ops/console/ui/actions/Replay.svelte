<script lang="ts">
  import { api, post } from "../api/client";
  import type { Message, Replayed } from "../api/data";
  import { count, plural } from "../lib/format";
  import Action from "./Action.svelte";

  /** Without `message`, it replays the whole queue. */
  const { queue, message }: { queue: string; message?: Message } = $props();
  let replayed = $state(0);

  async function run(_: unknown, signal: AbortSignal) {
    const [url, target] = [api("dead-letters/replay"), { queue, position: message?.position }];
    let step: Replayed | undefined;
    let skipped = 0;
    let reasons = "";
    do {
      step = await post<Replayed>(url, { ...target, cursor: step?.cursor });
      replayed += step.replayed;
      skipped += step.skipped;
      reasons ||= step.reasons.join("; ");
    } while (step.cursor && !signal.aborted);
    if (skipped) throw new Error(`${plural(skipped, "message")} stayed in this queue: ${reasons}`);
    return `Replayed ${plural(replayed, "message")}`;
  }
</script>

<Action label={message ? "Replay" : "Replay dead letters"} {run} onopen={() => (replayed = 0)}>
  <p class="muted">
    {#if message}This moves the message back to <strong>{message.dead_letter?.queue}</strong>
    {:else}This moves every dead letter in <strong>{queue}</strong>
      back to the queue that it came from.{/if}
  </p>
  {#if replayed}<p>{count(replayed)} replayed</p>{/if}
</Action>
