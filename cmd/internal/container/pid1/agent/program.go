package agent

import (
	"time"

	"fermata/vmm/guestagent"
)

// Program is what the fault kill-process needs of a container's program.
type Program interface {
	Killable() error
	Kill(down time.Duration) (guestagent.Kill, error)
	Release()
}
