package compose

import (
	"io"
	"os"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/experiments/internal/containers"
)

// services has one that listens late, one whose work ends, and one that ends as a file tells it. The health check of
// that one fails after the tests.
const services = `name: shop
services:
  late:
    image: oci:layout
    command: sh -c 'sleep 20; touch /listens; exec /busybox httpd -f -p 80'
    ports: ["127.0.0.1::80"]
  once:
    image: oci:layout
    command: sh -c 'until [ -e /end ]; do sleep 1; done'
  worker:
    image: oci:layout
    restart: on-failure
    command: sh -c 'until [ -s /end ]; do sleep 1; done; how=$$(cat /end); rm /end; sh -c "$$how"; exit'
    healthcheck: {test: "! rm /sick", interval: 1h, start_period: 1h, start_interval: 1s}
`

// TestLong_ServicesThatAreLateOrEnd shows what "up" waits for, and which ends of a program a campaign minds. It takes
// about 4 minutes.
func TestLong_ServicesThatAreLateOrEnd(t *testing.T) {
	lab, dir := newLab(t), newProject(t)
	must(t, containers.Write(t.Context(), dir+"/layout", v1.Config{}, dir+"/image"))
	must(t, os.WriteFile(dir+"/compose.yaml", []byte(services), 0o644))

	_, err := up(t, lab, dir+"/compose.yaml", "--scale", "once=0", "--scale", "worker=0")
	must(t, err)
	if err := lab.Command(t.Context(), io.Discard, nil, "exec", "shop", "--", "test", "-e", "/listens"); err != nil {
		t.Errorf("up has not waited for the port: %v", err)
	}
	down(t, lab, "shop")

	must(t, os.WriteFile(dir+"/typo.yaml", []byte(`services:
  app: {image: "oci:layout", command: sh -c 'until netstat -tn | grep -q :22; do sleep 0.2; done; sleep 3; exit 7'}
`), 0o644))
	if said, err := up(t, lab, dir+"/typo.yaml", "typo"); err == nil || !strings.Contains(said, "status 7") {
		t.Errorf("up has not noticed a program that fails soon after the first login: %v", err)
	}
	down(t, lab, "typo")

	const taken = "; while [ -e /end ]; do sleep 1; done; sleep 3"
	must(t, os.WriteFile(dir+"/campaign.yaml", []byte(`spec: compose.yaml
confirm: 0
control: false
load: [{in: once, run: touch /end; sleep 3}]
checks: [{tests: '`+lab.Fermata+` --lab `+lab.Dir+` exec $FERMATA_CLUSTER/worker -- touch /sick'}]
plans:
  - faults: [{guests: worker, run: 'echo exit 3 >/end`+taken+`'}]
  - faults: [{guests: worker, run: 'echo exit 0 >/end`+taken+`'}]
  - faults: [{guests: worker, run: 'echo kill -SEGV \$\$ >/end`+taken+`'}]
`), 0o644))
	got, err := lab.Campaign(t.Context(), t.Output(), dir+"/campaign.yaml", t.TempDir(), "--scale", "late=0")
	if must(t, err); len(got.Plans) != 3 {
		t.Fatalf("plans: %+v", got.Plans)
	}
	if p := got.Plans[0]; p.Passed != 1 {
		t.Errorf("after an error and a restart: %+v", p)
	}
	if p := got.Plans[1]; p.Inconclusive != 1 || !strings.Contains(p.Reason, "worker has ended with status 0") {
		t.Errorf("after an end for good: %+v", p)
	}
	if p := got.Plans[2]; p.Failed != 1 || !strings.Contains(p.Reason, "status 139") {
		t.Errorf("after a crash behind a shell: %+v", p)
	}
}
