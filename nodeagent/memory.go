package nodeagent

import (
	"fmt"

	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/ram"
)

// AgentBytes bounds the memory that an agent needs in addition to its guests' memory. It is divided
// like this:
//
//	copies and pre-images of guests' memory   CaptureBytes, by default two thirds
//	frames in the data plane                  half of the rest
//	index of pages that are stored already    half of the rest
//
// Each user enforces its own share. If a copy does not fit, the guest stays paused until its memory
// is stored. If pre-images have filled their share, they are spilled, or a guest that writes waits.
// Senders of frames wait. Packs that do not fit into the index are not used for deduplication.
//
// The index of the packs that a restart reads has no share, because a limit could only refuse the
// restart. It takes index.ObjectBytes for each object in those packs.

// minShare is the smallest share of frames and index, in bytes. With less, checkpoints would store
// pages that are stored already, and guests would wait for each other's frames.
const minShare = 32 << 20

// divideMemory applies the defaults of all sizes of memory, and returns what it has divided.
func (c *Config) divideMemory() (ram.Node, error) {
	dirs := ram.FindDirs(c.MemoryDir, c.Tier.Dir, c.GuestMemory.ExpectAnonymous(c.MemoryDir))
	node, err := ram.Measure(dirs, guest.NewHost(guest.Config{StateDir: c.StateDir}).GuestsDir(), c.Tier.Bytes)
	if err != nil {
		return node, err
	}
	if c.MemoryBytes == 0 {
		c.MemoryBytes = node.ForGuests()
	}
	c.shareMemory(node.Beside(c.MemoryBytes))
	return node, nil
}

// Overdrafts returns why this machine cannot give guests, agent and tier the memory of c at once. An agent starts all
// the same.
func (c *Config) Overdrafts() []error {
	sized := *c
	node, err := sized.divideMemory()
	if err != nil {
		return []error{err}
	}
	return node.Overdrafts(sized.MemoryBytes, sized.AgentBytes)
}

// shareMemory applies the defaults of AgentBytes and CaptureBytes. left is the memory that is
// available in addition to the guests' memory, in bytes.
func (c *Config) shareMemory(left int64) {
	if c.AgentBytes == 0 {
		if c.CaptureBytes == 0 {
			c.AgentBytes = max(left/4*3, 3*minShare)
		} else {
			c.AgentBytes = c.CaptureBytes + max(c.CaptureBytes/2, 2*minShare)
		}
	}
	if c.CaptureBytes == 0 {
		c.CaptureBytes = min(c.AgentBytes/3*2, c.AgentBytes-2*minShare)
	}
}

// frameBytes returns the share of the data plane.
func (c *Config) frameBytes() int64 { return (c.AgentBytes - c.CaptureBytes) / 2 }

// indexBytes returns the share of the index of stored pages.
func (c *Config) indexBytes() int64 { return c.AgentBytes - c.CaptureBytes - c.frameBytes() }

// tableBytes returns how much the hashes of base images may borrow from the share of the index.
func (c *Config) tableBytes() int64 {
	if c.NoReferences {
		return 0
	}
	return c.indexBytes() / 2
}

// checkMemory refuses sizes that leave too little for frames and index.
func (c *Config) checkMemory() error {
	switch {
	case c.MemoryBytes < 0, c.CaptureBytes < 0, c.AgentBytes < 0:
		return fmt.Errorf("memory_mib, agent_mib, capture_mib: must not be negative")
	case c.AgentBytes-c.CaptureBytes < 2*minShare:
		return fmt.Errorf("agent_mib: %d MiB is too little if capture_mib takes %d; frames and the index of stored pages need at least %d MiB more than that",
			c.AgentBytes>>20, c.CaptureBytes>>20, 2*minShare>>20)
	}
	return nil
}
