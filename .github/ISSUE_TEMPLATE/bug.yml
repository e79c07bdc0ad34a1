name: Bug report
description: The broker or its manual is wrong. For a vulnerability, follow the security policy instead.
labels: [bug]
body:
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: Include the steps to reproduce it. If another broker behaves differently, name it and its version.
    validations:
      required: true
  - type: textarea
    id: setup
    attributes:
      label: Version and setup
      description: The output of `mainstem version --verbose`, the number of nodes, and the client library with its version.
    validations:
      required: true
  - type: textarea
    id: logs
    attributes:
      label: Configuration and logs
      description: Remove passwords, tokens, keys and private messages.
      render: text
