<script lang="ts">
  import Heading from "../components/Heading.svelte";
  import Tabs from "../components/Tabs.svelte";
  import ConsumerList from "../lists/ConsumerList.svelte";
  import GroupList from "../lists/GroupList.svelte";
  import QueueList from "../lists/QueueList.svelte";
  import SessionList from "../lists/SessionList.svelte";
  import { hasRole } from "../lib/session.svelte";
</script>

<Heading title="Consumer lag" about="How far each reader is behind." />
<Tabs
  tabs={["Kafka groups", "JetStream consumers", "Queues", ...(hasRole("viewer", "viewer") ? ["MQTT sessions"] : [])]}
>
  {#snippet panel(tab)}
    {#if tab === "Kafka groups"}<GroupList />{:else if tab === "JetStream consumers"}<ConsumerList
      />{:else if tab === "Queues"}<QueueList />{:else}<SessionList />{/if}
  {/snippet}
</Tabs>
