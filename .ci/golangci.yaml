# Settings of "make lint". .ci/lint chooses the files.
version: "2"
run:
  build-tags: [failpoints]
  relative-path-mode: gomod
  allow-parallel-runners: true
linters:
  default: none
  enable: [errcheck, revive, lll]
  settings:
    lll:
      line-length: 120
  exclusions:
    # Errors of Close, of printing and of removing files may be left unchecked.
    presets: [std-error-handling]
issues:
  max-issues-per-linter: 0
  max-same-issues: 0
