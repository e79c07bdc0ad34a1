<script lang="ts">
  import Delete from "../actions/Delete.svelte";
  import { api, remove } from "../api/client";
  import type { Policy } from "../api/objects";
  import Card from "../components/Card.svelte";
  import Facts from "../components/Facts.svelte";
  import Heading from "../components/Heading.svelte";
  import Loaded from "../components/Loaded.svelte";
  import Notice from "../components/Notice.svelte";
  import Editing from "../editing/Editing.svelte";
  import EditPolicy from "../editing/EditPolicy.svelte";
  import { POLICY_TARGETS } from "../editing/policies";
  import { code, settings } from "../lib/cells";
  import { Resource } from "../lib/resource.svelte";
  import { route } from "../lib/route.svelte";
  import QueueList from "../lists/QueueList.svelte";

  const { name = "" } = route.params;
  const resource = new Resource<Policy>(() => api("policy", { name }));
</script>

<Loaded {resource}>
  {#snippet content(policy)}
    <Heading title={name} about="Policy">
      <Editing>
        <Delete
          noun="policy"
          {name}
          list="policies"
          loses="definition"
          send={(_form, guard) => remove(api("policy", { name, ...guard }))}
        >
          {#if policy.queues}<Notice>
              Its queues get the next matching policy, whose limits may be lower, or else only their own arguments.
            </Notice>{/if}
        </Delete>
      </Editing>
      <EditPolicy {policy} />
    </Heading>
    <Card title="Details">
      <Facts
        facts={{
          Pattern: code(policy.pattern) || "Every name",
          "Applies to": POLICY_TARGETS[policy.apply_to],
          Priority: policy.priority,
          Definition: settings(policy.definition),
        }}
      />
    </Card>
    {#if policy.apply_to !== "exchanges"}<QueueList policy={name} />{/if}
  {/snippet}
</Loaded>
