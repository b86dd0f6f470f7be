package campaign

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/experiments/internal/containers"
)

// Store is the service of a campaign that boots from a Compose file. It counts connections in a file.
const Store = "store"

// In a doomed campaign, the file is on a tmpfs, which does not outlive the program.
const composeFile = `services:
  store:
    image: oci:./image
    command: nc -ll -p 7000 -e /serve
    restart: always
    ports: ["7000"]
    healthcheck: {test: "netstat -ltn | grep :7000", start_period: 10m, start_interval: 1s}
    volumes:
      - ./serve:/serve:ro
      - ./audit:/opt/antithesis/test/v1/main/parallel_driver_audit:ro
      - ./audit:/opt/antithesis/test/v1/main/eventually_audit:ro
      - {type: %s, target: /data}
`

const serve = "#!/bin/sh\necho >>/data/log && wc -l </data/log\n"

// The setup leaves 1000 lines, so a loss shows however early it comes.
const tests = `#!/bin/bash
read -r -t 60 count 2>/dev/null </dev/tcp/127.0.0.1/$FERMATA_PORT_STORE_7000 || { echo connection refused; exit 1; }
[ "$count" -gt "$(cat "$TMPDIR/last" 2>/dev/null || echo 1000)" ] || { echo "AssertionError: $count"; exit 1; }
echo "$count" >"$TMPDIR/last"
`

// audit asks the same as a test command of Antithesis.
const audit = `#!/bin/sh
if grep -qx 1000 /data/log; then holds=true; else holds=false; fi
echo '{"antithesis_assert": {"id": "intact", "message": "intact store", "assert_type": "always", "hit": true,' \
	'"must_hit": true, "condition":' $holds '}}' >>"$ANTITHESIS_SDK_LOCAL_OUTPUT"
sleep 1
`

const servicesFile = `name: %s
spec: compose.yaml
confirm: 0
antithesis: {parallel: 1}
duration: 20s # so that a driver follows the one that is killed
ready:
  - run: |
      echo '{"antithesis_setup": {"status": "complete"}}' >>"$ANTITHESIS_SDK_LOCAL_OUTPUT"
setup: [{run: seq 1000 >/data/log}]
load: [{name: intact store, tests: ./tests}]
checks: [{name: intact store, tests: ./tests}]
plans:
  - {name: hold, faults: [{kind: partition, guests: store, to: host, for: 3s}]}
  - {name: %s, faults: [{kind: kill-process, guests: store, at: 100ms, for: 1s}]}
`

// WriteServices fills a new directory with a Compose project, its tests and a campaign, whose path it returns.
func (c Campaign) WriteServices(ctx context.Context, dir string) (string, error) {
	kind, empty := "volume", filepath.Join(dir, "empty") // the init brings BusyBox
	if c.Doomed {
		kind = "tmpfs"
	}
	err := os.MkdirAll(empty, 0o755)
	for name, text := range map[string]string{
		"compose.yaml": fmt.Sprintf(composeFile, kind), "serve": serve, "tests": tests, "audit": audit,
		"campaign.yaml": fmt.Sprintf(servicesFile, c.Name, bootPlan),
	} {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o755))
	}
	err = errors.Join(err, containers.Write(ctx, filepath.Join(dir, "image"), v1.Config{}, empty))
	return filepath.Join(dir, "campaign.yaml"), err
}
