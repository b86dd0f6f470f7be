package daemon

import (
	"context"
	"os"

	"github.com/hashicorp/go-hclog"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/monitor"
	"fermata/protocol/identity"
)

// monitorConfig converts the settings for metrics and traces. id is nil without TLS. name is empty for the name of
// this machine.
func monitorConfig(role identity.Role, name string, id *identity.Identity, m config.Metrics, t config.Traces,
	log hclog.Logger,
) monitor.Config {
	if name == "" {
		name, _ = os.Hostname() // it is only a label
	}
	return monitor.Config{
		Role: role, Name: name, Identity: id, Listener: monitor.Listener(m), Collector: collector(t), Logger: log,
	}
}

func collector(t config.Traces) monitor.Collector {
	return monitor.Collector{Endpoint: t.Endpoint, CA: string(t.CA)}
}

// monitoring checks the settings for metrics and traces, if there are any.
func (c *checks) monitoring(ctx context.Context, role identity.Role, m config.Metrics, t config.Traces, plain bool) {
	if m != (config.Metrics{}) {
		err := monitor.Listener(m).Validate(!plain)
		if err == nil {
			err = listenable(ctx, m.Listen, string(role))
		}
		c.add("metrics", m.Listen, err)
	}
	if t != (config.Traces{}) {
		c.add("traces", t.Endpoint, collector(t).Validate())
	}
}
