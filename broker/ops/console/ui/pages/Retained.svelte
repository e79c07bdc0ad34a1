<script lang="ts">
  import Action from "../actions/Action.svelte";
  import Publish from "../actions/Publish.svelte";
  import { api, post } from "../api/client";
  import type { Message } from "../api/data";
  import Heading from "../components/Heading.svelte";
  import Tabs from "../components/Tabs.svelte";
  import FlowLink from "../flow/FlowLink.svelte";
  import Branch from "../messages/Branch.svelte";
  import Browser from "../messages/Browser.svelte";
  import Inspector from "../messages/Inspector.svelte";

  let selected = $state.raw<Message>();

  async function clear(name: string) {
    await post(api("messages"), { kind: "mqtt", name, payload: "", qos: 1, retain: true });
    selected = undefined;
    return `Cleared ${name}`;
  }
</script>

<Heading title="Retained" about="The last retained value of each MQTT topic.">
  <Publish kind="mqtt" name={selected?.address} retain />
</Heading>
<Tabs tabs={["Tree", "Messages"]}>
  {#snippet panel(tab)}
    {#if tab === "Tree"}
      <div class="columns top">
        <div class="card padded tree"><Branch onselect={(message) => (selected = message)} /></div>
        {#if selected}
          {const name = $derived(selected.address)}
          {#key selected}
            <Inspector source={{ kind: "retained" }} preview={selected} onclose={() => (selected = undefined)}>
              <FlowLink kind="mqtt" {name} />
              <Action label="Clear" title="Clear {name}?" variant="danger" run={() => clear(name)}>
                <p class="muted">This removes the retained value. Current subscribers receive an empty message.</p>
              </Action>
            </Inspector>
          {/key}
        {/if}
      </div>
    {:else}<Browser kind="retained" />{/if}
  {/snippet}
</Tabs>

<style>
  .tree {
    max-height: 72vh;
    overflow: auto;
  }
</style>
