package vmm

import "context"

// HolePuncher is implemented by machines that may punch holes into the files of their shared memory, as a
// balloon does. Such pages become zero without a write, and keep their write protection.
type HolePuncher interface {
	// HoleMark returns a text that differs from earlier ones if the machine has punched holes since.
	HoleMark(ctx context.Context) (string, error)
}
