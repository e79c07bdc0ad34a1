<script lang="ts">
  import Delete from "../actions/Delete.svelte";
  import Publish from "../actions/Publish.svelte";
  import { api } from "../api/client";
  import type { Exchange } from "../api/objects";
  import Heading from "../components/Heading.svelte";
  import Loaded from "../components/Loaded.svelte";
  import FlowLink from "../flow/FlowLink.svelte";
  import { badge, settings } from "../lib/cells";
  import { Resource } from "../lib/resource.svelte";
  import { route } from "../lib/route.svelte";
  import BindingList from "../lists/BindingList.svelte";

  const { name = "" } = route.params;
  const resource = new Resource<Exchange>(() => api("exchange", { name }));
</script>

<Loaded {resource}>
  {#snippet content(exchange)}
    <Heading title={name} about={["Exchange", badge(exchange.type), settings(exchange.arguments)]}>
      {#if !name.startsWith("amq.")}<Delete noun="exchange" {name} loses="bindings" />{/if}
      <FlowLink kind="exchange" {name} /><Publish kind="exchange" {name} />
    </Heading>
    <BindingList exchange={name} />
  {/snippet}
</Loaded>
