package plan

import "time"

// Restart says when a program that has ended is started again.
type Restart struct {
	AfterSuccess bool `json:"after_success"`
	AfterFailure bool `json:"after_failure"`
	Limit        int  `json:"limit"` // of restarts in one boot; 0: none
	Stays        bool `json:"stays"` // the guest outlives the last end of its program
	Once         bool `json:"once"`  // after an end with status 0, later boots do not run it
}

// Health is a health check, with all defaults filled in.
type Health struct {
	Command       []string      `json:"command"` // empty: there is no check
	Interval      time.Duration `json:"interval"`
	Timeout       time.Duration `json:"timeout"`
	Retries       int           `json:"retries"`
	StartPeriod   time.Duration `json:"start_period"`
	StartInterval time.Duration `json:"start_interval"`
}

// Condition is what a Dependency waits for.
type Condition string

// The conditions are spelled as in a specification.
const (
	Started   Condition = "started"
	Healthy   Condition = "healthy"
	Completed Condition = "completed"
)

// Dependency is another guest, for which the first start of the program waits.
type Dependency struct {
	Guest     string    `json:"guest"`
	Condition Condition `json:"condition"`
	Optional  bool      `json:"optional"`
}

// MountType says where the content of a Mount comes from.
type MountType string

// The types are spelled as in a specification.
const (
	Bind   MountType = "bind" // from the disk before the seed; see package bound
	Volume MountType = "volume"
	Tmpfs  MountType = "tmpfs"
)

// Mount takes the place of a part of the image.
type Mount struct {
	Type      MountType `json:"type"`
	Name      string    `json:"name"` // of its copy on the writable disk, and of a Bind on its own disk
	Target    string    `json:"target"`
	ReadOnly  bool      `json:"read_only"`
	NoCopy    bool      `json:"no_copy"`    // a Volume begins empty
	Exec      bool      `json:"exec"`       // of a Tmpfs
	SizeBytes uint64    `json:"size_bytes"` // likewise; 0: the kernel's default
	Mode      *uint32   `json:"mode"`
	UID       *uint32   `json:"uid"`
	GID       *uint32   `json:"gid"`
}

// Limits bound the program and all that it starts. Zero is no limit.
type Limits struct {
	MemoryBytes uint64  `json:"memory_bytes"`
	CPUs        float64 `json:"cpus"`
	PIDs        uint32  `json:"pids"`
}

// Ulimit holds the arguments of setrlimit(2).
type Ulimit struct {
	Name     string `json:"name"`
	Resource int    `json:"resource"`
	Soft     uint64 `json:"soft"`
	Hard     uint64 `json:"hard"`
}
