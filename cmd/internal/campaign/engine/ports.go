package engine

import (
	"context"

	"fermata/cmd/internal/publish"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// takePorts gives the file the ports of a user's checkpoint. Its cluster may still have them open on this machine, so
// a lane needs its own, or the tests would reach that cluster.
func (c Config) takePorts(ctx context.Context, checkpoint string) error {
	found, err := c.Operator.GetCheckpoint(ctx, &api.GetCheckpointRequest{Id: checkpoint})
	if err == nil {
		c.File.Ports, err = c.PortsOf(found.GetSpecYaml())
	}
	return attempt("find checkpoint "+checkpoint, err)
}

// tryPorts finds a port that is in use before any guest boots.
func (e *Engine) tryPorts(ctx context.Context) error {
	if e.Branches > 1 || len(e.File.HostCommands()) == 0 {
		return nil
	}
	sockets, err := publish.Listen(ctx, e.File.Ports)
	if err == nil {
		sockets.Close()
	}
	return fault.WithHint(err, "if the project is running, end it with fermata down or docker compose down")
}
