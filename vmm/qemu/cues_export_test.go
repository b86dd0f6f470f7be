package qemu

import "context"

// Commands returns how many commands were sent to the main monitor.
func (m *Machine) Commands(ctx context.Context) uint64 {
	client, err := m.monitor.Client(ctx)
	if err != nil {
		panic(err)
	}
	return client.Sent()
}
