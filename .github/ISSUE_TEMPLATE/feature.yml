name: Feature request
description: Something that you need is missing.
labels: [enhancement]
body:
  - type: textarea
    id: goal
    attributes:
      label: What are you trying to do?
      description: Name the protocol and the client or tool, and say how you manage today.
    validations:
      required: true
  - type: textarea
    id: proposal
    attributes:
      label: What would help?
      description: If a standard or another broker has this feature, link to it.
