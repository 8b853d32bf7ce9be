# Linter configuration. Fix each finding. For a false positive, add a nolint directive with a reason
# to the affected line.
version: "2"

run:
  timeout: 15m
  modules-download-mode: readonly

formatters:
  enable: [gofumpt, gci]
  settings:
    gofumpt:
      module-path: github.com/duramendb/duramen
    gci:
      sections: [standard, default, prefix(github.com/duramendb/duramen)]
      custom-order: true

linters:
  default: none
  enable:
    - bodyclose
    - copyloopvar
    - depguard
    - errcheck
    - errorlint
    - forbidigo
    - gochecknoglobals
    - gochecknoinits
    - godot
    - govet
    - ineffassign
    - misspell
    - modernize
    - noctx
    - nolintlint
    - promlinter
    - revive
    - sloglint
    - staticcheck
    - testifylint
    - unconvert
    - unparam
    - unused
    - usetesting
  settings:
    depguard:
      rules:
        all:
          deny:
            - pkg: github.com/pkg/errors
              desc: use errors and fmt.Errorf with %w
            - pkg: github.com/go-kit/log
              desc: use log/slog
            - pkg: io/ioutil
              desc: use io and os
            - pkg: github.com/gogo/protobuf
              desc: use the generated message types through the packages that define them
            - pkg: github.com/stretchr/testify/assert
              desc: use testify/require
    errcheck:
      exclude-functions:
        - (net/http.ResponseWriter).Write
        - (io.Closer).Close
        - (net.Listener).Close
        - os.RemoveAll
        - (io.ReadCloser).Close
        - (*os.File).Close
        - (*net/http.Response).Body.Close
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
    errorlint:
      # Require errors.As, errors.Is and %w, so that wrapped errors are handled.
      asserts: true
      comparison: true
      errorf: true
    forbidigo:
      forbid:
        - pattern: ^time\.Sleep$
          msg: wait for a condition, a channel or a timer instead
        - pattern: ^(fmt\.Print.*|print|println)$
          msg: log through the slog.Logger that was passed in
        - pattern: ^f\.DurationVar$
          msg: use duration.Var, which also accepts days
    govet:
      enable-all: true
      disable: [fieldalignment, shadow]
    modernize:
      # omitzero changes the JSON encoding, so it is not a safe cleanup. errors.As is as readable as
      # errors.AsType.
      disable: [omitzero, errorsastype]
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      rules:
        - name: blank-imports
        - name: context-as-argument
        - name: context-keys-type
        - name: defer
          arguments: [[loop]]
        - name: dot-imports
        - name: error-naming
        - name: error-strings
        - name: exported
          arguments: [disableStutteringCheck]
        - name: increment-decrement
        - name: indent-error-flow
        - name: range
        - name: receiver-naming
        - name: superfluous-else
        - name: time-naming
        - name: unexported-return
        - name: unused-parameter
          arguments: [{allowRegex: "^_"}]
        - name: var-declaration
    sloglint:
      no-mixed-args: true
      no-global: all
      static-msg: true
      msg-style: lowercased
      key-naming-case: snake
    staticcheck:
      checks: [all, -ST1000, -ST1003, -QF1001, -QF1008]
    testifylint:
      disable: [require-error, float-compare]
      go-require:
        ignore-http-handlers: true
    unparam:
      check-exported: false
  exclusions:
    generated: strict
    rules:
      # Allow globals that are effectively constant: sentinel errors, tables and compiled patterns.
      - linters: [gochecknoglobals]
        source: '^\s*(var )?(Err|err)[A-Z]\w* +='
      - linters: [gochecknoglobals]
        source: '= (\[\.\.\.\]|\[\]|map\[|\[\d+\]|regexp\.MustCompile|errors\.New|crc32\.MakeTable|labels\.|sync\.OnceValue)'
      - linters: [gochecknoglobals]
        source: '= (\[[a-zA-Z]+\]|func\(\) \*protocost\.Type)'
      - linters: [gochecknoglobals]
        source: '^\s*(var )?_ '
      - path: _test\.go
        linters: [gochecknoglobals, noctx, forbidigo, unparam, errcheck, bodyclose, misspell]
      - path: _test\.go
        linters: [revive]
        text: unused-parameter|inside loops
      # Tests use made-up metric names that need not follow the naming conventions.
      - path: _test\.go
        linters: [promlinter]
      # The replacement constant would add a module dependency for a single string.
      - linters: [staticcheck]
        text: labels\.MetricName is deprecated
      # Commands and test tools may print to standard output and use global variables.
      - path: ^(cmd|deploy|test|tools)/
        linters: [forbidigo, gochecknoglobals]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
