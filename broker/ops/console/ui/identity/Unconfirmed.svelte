<script lang="ts">
  import Notice from "../components/Notice.svelte";
  import { affected, unconfirmed } from "./change.svelte";
</script>

{#if affected.routes.length}
  <Notice>
    The last change affects routes, which the Users page lists:
    {affected.routes
      .slice(0, 10)
      .map(({ kind, name, state }) => `${kind} ${name} ${state === "suspended" ? "is suspended" : "continues"}`)
      .join(", ")}{affected.routes.length > 10 ? ", and more" : ""}.
    <button class="plain" onclick={() => (affected.routes = [])}><u>Dismiss</u></button>
  </Notice>
{/if}
{#if unconfirmed.nodes.length}
  <Notice>
    The last change is saved, but was not confirmed by {unconfirmed.nodes.join(", ")}. A node applies it when it
    returns.
    <button class="plain" onclick={() => (unconfirmed.nodes = [])}><u>Dismiss</u></button>
  </Notice>
{/if}
