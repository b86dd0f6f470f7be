package machine

import (
	"context"
	"strings"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/container"
	"fermata/cmd/internal/doctor"
	"fermata/nodeagent"
	"fermata/protocol/fault"
)

// containerCheck only warns, because other guests need none of this.
func containerCheck(ctx context.Context, dir string, a config.Agent, getenv func(string) string) doctor.Check {
	var allowed []string
	for _, path := range a.AllowedPaths {
		allowed = append(allowed, string(path))
	}
	if a.Name != "" && len(allowed) == 0 {
		allowed = nodeagent.DefaultAllowedPaths()
	}
	found, setUp, err := container.Check(ctx, dir, allowed, getenv)
	if err == nil {
		return doctor.Check{Name: "containers", Status: doctor.OK, Found: found, Remedy: setUp}
	}
	remedy := fault.HintOf(err)
	return doctor.Check{
		Name: "containers", Status: doctor.Warn, Found: strings.TrimSuffix(err.Error(), "; "+remedy), Remedy: remedy,
	}
}
