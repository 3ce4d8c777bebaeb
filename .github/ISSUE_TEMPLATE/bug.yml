name: Bug report
description: Report something that does not work as documented.
body:
  - type: markdown
    attributes:
      value: >-
        This report is public. Report a vulnerability privately instead, as SECURITY.md describes.
        Never paste a token, a login line, an invite or a dashboard link.
  - type: textarea
    id: problem
    attributes:
      label: What happened?
      description: The command that you ran, its output, and what you expected instead.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Version
      description: The output of `p2pctl --version`, and the operating system on which you ran it.
    validations:
      required: true
  - type: textarea
    id: doctor
    attributes:
      label: Output of p2pctl cluster doctor
      description: >-
        Run `p2pctl cluster doctor`. It prints no tokens or stored secrets,
        but it can show host names, addresses, paths, alerts and error messages. Replace any that are private.
      render: text
    validations:
      required: true
  - type: textarea
    id: job
    attributes:
      label: The job, if the problem concerns one
      description: >-
        The output of `p2pctl why JOB` and `p2pctl logs --tail 50 JOB`. Read it first, because a log contains whatever
        your program printed.
      render: text
