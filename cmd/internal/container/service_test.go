package container

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/container/source"
	"fermata/coordinator/spec"
)

func TestPlanService(t *testing.T) {
	var image source.Service
	if err := json.Unmarshal([]byte(`{"shell": ["bash", "-c"], "volumes": ["/data/"],
		"health": {"Test": ["CMD", "own"], "Retries": 7, "StartInterval": 1000000000}}`), &image); err != nil {
		t.Fatal(err)
	}
	for keys, want := range map[string]string{
		"":                                  "health={[own] 30s 30s 7 0s 1s} restart={false false 0 false false} mounts=0",
		"health: {test: a, retries: 2}":     "health={[bash -c a] 30s 30s 2 0s 1s}",
		"health: false":                     "health={[] ",
		"restart: no":                       "restart={false false 0 true true}",
		"restart: unless-stopped":           "restart={true true 0 true true}",
		"restart: 'on-failure:4'":           "restart={false true 4 true true}",
		"restart: no, ports: [{target: 1}]": "restart={false false 0 true false}",
		"service: s":                        "mounts=1",
		"service: s, mounts: [{type: tmpfs, target: /data}]": "mounts=1",
	} {
		s, err := spec.Decode("c", []byte("{name: c, guests: [{name: g, memory: 1GiB, container: {image: /i, "+keys+"}}]}"))
		if err != nil {
			t.Fatal(err)
		}
		p := plan.Plan{Use: plan.Service}
		err = planService(&p, s.Guests[0].Container, image)
		got := fmt.Sprintf("health=%v restart=%v mounts=%d", p.Health, p.Restart, len(p.Mounts))
		if err != nil || !strings.Contains(got, want) {
			t.Errorf("%s: got %s and %v, want %s", keys, got, err, want)
		}
	}
	if planService(&plan.Plan{Use: plan.Job}, &spec.Container{ReadOnly: true}, image) == nil {
		t.Error("a job takes read_only")
	}
}
