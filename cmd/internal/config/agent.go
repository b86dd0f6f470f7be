package config

import (
	"time"

	"fermata/protocol/identity"
)

// Agent is the content of an agent's configuration file. configs/agent.yaml explains the
// fields.
type Agent struct {
	Name      string `yaml:"name"`
	StateDir  Path   `yaml:"state_dir"`
	MemoryDir Path   `yaml:"memory_dir"`

	GuestMemory string `yaml:"guest_memory"`

	Repository Repository `yaml:",inline"`

	Listen          string   `yaml:"listen"`
	Advertise       string   `yaml:"advertise"`
	FabricListen    string   `yaml:"fabric_listen"`
	FabricAdvertise string   `yaml:"fabric_advertise"`
	Coordinators    []string `yaml:"coordinators" as:"hosts"`

	Certificate Path `yaml:"certificate"`
	Key         Path `yaml:"key"`
	CA          Path `yaml:"ca"`
	Plaintext   bool `yaml:"plaintext"`

	// Storage says how the node writes to the repository.
	Storage struct {
		Compression string `yaml:"compression"`
		MiBPerS     int64  `yaml:"mib_per_s"`
		Direct      *bool  `yaml:"direct"` // nil: true
		Preallocate bool   `yaml:"preallocate"`
	} `yaml:"storage"`

	Tier Tier `yaml:"tier"`

	MemoryMiB   int64         `yaml:"memory_mib"`
	AgentMiB    int64         `yaml:"agent_mib"`
	CaptureMiB  int64         `yaml:"capture_mib"`
	QEMU        Path          `yaml:"qemu"`
	DrainBudget time.Duration `yaml:"drain_budget"`
	ConsoleMiB  int64         `yaml:"console_mib"`
	ScratchMiB  int64         `yaml:"scratch_mib"`
	LazyMiBPerS int64         `yaml:"lazy_mib_per_s"`

	FabricPlaintext bool `yaml:"fabric_plaintext"`
	NoPacing        bool `yaml:"no_pacing"`
	NoReferences    bool `yaml:"no_references"`

	AllowedPaths []Path `yaml:"allowed_paths"`

	QEMUUser string `yaml:"qemu_user"`
	Cgroup   Path   `yaml:"cgroup"`

	Bridges map[string]string `yaml:"bridges"`

	NATAllow       []string `yaml:"nat_allow"`
	NATForJobs     bool     `yaml:"nat_for_jobs"`
	ForwardAddress string   `yaml:"forward_address"`

	Metrics Metrics `yaml:"metrics"`
	Traces  Traces  `yaml:"traces"`

	JobsDir    Path     `yaml:"jobs_dir"`
	JobBridges []string `yaml:"job_bridges"`
}

// Files returns the files of the agent's certificate.
func (a Agent) Files() identity.Files {
	return identity.Files{Cert: string(a.Certificate), Key: string(a.Key), CA: string(a.CA)}
}

// Tier says where a node keeps transient checkpoints.
type Tier struct {
	Dir          Path   `yaml:"dir"`
	SizeMiB      int64  `yaml:"size_mib"`
	FailureGroup string `yaml:"failure_group,omitempty"`
}
