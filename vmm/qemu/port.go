package qemu

import (
	"context"
	"fmt"
	"net"

	"fermata/vmm"
	"fermata/vmm/qmp"
)

// port is a virtio-serial port of the guest. Its host end is a socket.
type port struct{ id, path string }

// ports lists the guest's ports, in the order of their descriptors.
func (c Config) ports() []port {
	var all []port
	if c.GuestAgent {
		all = append(all, port{"agent", c.agentPath()})
	}
	if c.ToolPort != "" {
		all = append(all, port{"tool", c.toolPath()})
	}
	return all
}

// portFD returns the descriptor number of port i's listener in QEMU.
func (c Config) portFD(i int) int { return c.furtherFD(len(c.NICs)) + i }

// DialTool implements vmm.ToolHolder.
func (m *Machine) DialTool(ctx context.Context) (net.Conn, error) {
	if m.state.Config.ToolPort == "" {
		return nil, fmt.Errorf("guest %s: %w: the machine has no port for fermata-guest", m.Name(), vmm.ErrUnsupported)
	}
	return m.dialPort(ctx, m.state.Config.toolPath())
}

// DialAgent implements vmm.AgentHolder.
func (m *Machine) DialAgent(ctx context.Context) (net.Conn, error) {
	if !m.state.Config.GuestAgent {
		return nil, fmt.Errorf("guest %s: %w: the machine has no port for the guest agent", m.Name(), vmm.ErrUnsupported)
	}
	return m.dialPort(ctx, m.state.Config.agentPath())
}

// dialPort connects to the host end of a port.
func (m *Machine) dialPort(ctx context.Context, path string) (net.Conn, error) {
	conn, err := qmp.Connect(ctx, path)
	if err != nil {
		return nil, m.monitor.Explain(ctx, err)
	}
	return conn, nil
}
