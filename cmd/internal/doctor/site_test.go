package doctor

import (
	"testing"

	"fermata/cmd/internal/config"
)

func TestSite_LeavesPortAndCollectorToTheAgentOfTheNode(t *testing.T) {
	s := site{dir: t.TempDir(), agent: config.Agent{
		GuestMemory: "anonymous",
		Metrics:     config.Metrics{Listen: "127.0.0.1:7491"},
		Traces:      config.Traces{Endpoint: "http://127.0.0.1:4317"},
	}}
	if err := s.configureAgent(); err != nil {
		t.Fatal(err)
	}
	var a config.Agent
	err := config.Read(s.path("agent.yaml"), &a)
	if err != nil || a.GuestMemory != "anonymous" || a.Metrics.Listen != "" || a.Traces.Endpoint != "" {
		t.Errorf("got %+v, %v", a, err)
	}
}
