<script lang="ts">
  import Action from "../actions/Action.svelte";
  import Delete from "../actions/Delete.svelte";
  import Purge from "../actions/Purge.svelte";
  import { api, post } from "../api/client";
  import type { Bucket } from "../api/objects";
  import Field from "../components/Field.svelte";
  import Figures from "../components/Figures.svelte";
  import Heading from "../components/Heading.svelte";
  import Loaded from "../components/Loaded.svelte";
  import { replicas } from "../lib/cells";
  import type { Form } from "../lib/form";
  import { bytes, duration } from "../lib/format";
  import { Resource } from "../lib/resource.svelte";
  import { route } from "../lib/route.svelte";
  import Browser from "../messages/Browser.svelte";

  const { name = "", kind = "kv" } = route.params;
  const resource = new Resource<Bucket>(() => api("bucket", { name, kind }));

  async function put(form: Form) {
    const key = form.text("key");
    await post(api("messages"), { kind: "subject", name: `$KV.${name}.${key}`, payload: form.text("value") ?? "" });
    return `Stored ${key}`;
  }
</script>

<Loaded {resource}>
  {#snippet content({ stats, stream, history, ttl_seconds })}
    <Heading title={name} about={[kind === "kv" ? "Key-value bucket" : "Object store", replicas(stats)]}>
      <Purge noun="bucket" {name} {kind} /><Delete noun="bucket" {name} params={{ kind }} loses="contents" />
      {#if kind === "kv"}
        <Action label="Put value" icon="plus" variant="primary" run={put}>
          <Field name="key" label="Key" required />
          <textarea name="value" aria-label="Value" placeholder="Value" rows="7" spellcheck="false"></textarea>
        </Action>
      {/if}
    </Heading>
    <Figures
      figures={{
        ...(kind === "kv" && { Keys: stats?.subjects, "Values per key": history }),
        Entries: stats?.messages,
        Size: bytes(stats?.bytes),
        TTL: ttl_seconds ? duration(ttl_seconds) : "None",
      }}
    />
    {#if kind === "kv"}<Browser kind="bucket" {name} />{:else}<Browser kind="stream" name={stream} />{/if}
  {/snippet}
</Loaded>
