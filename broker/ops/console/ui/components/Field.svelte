<!-- @component A labelled input or text area, or a select if it has options. `Form` reads it by its name. -->
<script lang="ts">
  import type { HTMLInputAttributes } from "svelte/elements";

  interface Props extends HTMLInputAttributes {
    label: string;
    name: string;
    value?: string;
    hint?: string;
    options?: string[] | Record<string, string>;
    /** Digits in a text input: a number input would round 64-bit values. */
    integer?: boolean;
    multiline?: boolean;
  }
  let { label, name, value = $bindable(), hint, options, integer, multiline, ...rest }: Props = $props();
  const id = $props.id();
  const DIGITS = { inputmode: "numeric", pattern: "[0-9]+", title: "A whole number" } as const;
</script>

<div class="stack tight">
  <label for={id}>{label}</label>
  {#if options}
    <select {id} {name} bind:value>
      {#each Array.isArray(options) ? options.map( (text) => [text, text] ) : Object.entries(options) as [value, text] (value)}<option
          {value}
        >
          {text}
        </option>{/each}
    </select>
  {:else if multiline}
    <textarea
      {id}
      {name}
      bind:value
      spellcheck="false"
      aria-describedby={hint && `${id}-hint`}
      placeholder={rest.placeholder}
      disabled={rest.disabled}></textarea>
  {:else}
    <input
      {id}
      {name}
      bind:value
      autocomplete="off"
      spellcheck="false"
      aria-describedby={hint && `${id}-hint`}
      {...integer ? DIGITS : {}}
      {...rest}
    />
  {/if}
  {#if hint}<small id="{id}-hint">{hint}</small>{/if}
</div>

<style>
  label {
    font-size: 0.78rem;
    font-weight: 500;
  }
  textarea {
    field-sizing: content;
    min-height: 3.2rem;
    max-height: 12rem;
    &:disabled {
      background: var(--subtle);
    }
  }
</style>
