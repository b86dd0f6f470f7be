package config

import (
	"time"

	"fermata/protocol/identity"
)

// Agent is the content of an agent's configuration file. configs/agent.yaml explains the
// fields.
type Agent struct {
	Name      string `yaml:"name" scope:"machine"`
	StateDir  Path   `yaml:"state_dir" scope:"site"`
	MemoryDir Path   `yaml:"memory_dir" scope:"site"`

	GuestMemory string `yaml:"guest_memory" scope:"site"`

	Repository Repository `yaml:",inline"`

	Listen          string   `yaml:"listen" scope:"machine"`
	Advertise       string   `yaml:"advertise" scope:"machine"`
	FabricListen    string   `yaml:"fabric_listen" scope:"machine"`
	FabricAdvertise string   `yaml:"fabric_advertise" scope:"machine"`
	Coordinators    []string `yaml:"coordinators" as:"hosts" scope:"site"`

	Certificate Path `yaml:"certificate" scope:"machine"`
	Key         Path `yaml:"key" scope:"machine"`
	CA          Path `yaml:"ca" scope:"site"`
	Plaintext   bool `yaml:"plaintext" scope:"site"`

	// Storage says how the node writes to the repository.
	Storage struct {
		Compression string `yaml:"compression" scope:"site"`
		MiBPerS     int64  `yaml:"mib_per_s" scope:"site"`
		Direct      *bool  `yaml:"direct" scope:"site"` // nil: true
		Preallocate bool   `yaml:"preallocate" scope:"site"`
	} `yaml:"storage"`

	Tier Tier `yaml:"tier"`

	MemoryMiB   int64         `yaml:"memory_mib" scope:"machine"`
	AgentMiB    int64         `yaml:"agent_mib" scope:"machine"`
	CaptureMiB  int64         `yaml:"capture_mib" scope:"machine"`
	QEMU        Path          `yaml:"qemu" scope:"site"`
	DrainBudget time.Duration `yaml:"drain_budget" scope:"site"`
	ConsoleMiB  int64         `yaml:"console_mib" scope:"site"`
	ScratchMiB  int64         `yaml:"scratch_mib" scope:"site"`
	LazyMiBPerS int64         `yaml:"lazy_mib_per_s" scope:"site"`

	SpillDir Path  `yaml:"spill_dir" scope:"site"`
	SpillMiB int64 `yaml:"spill_mib" scope:"site"`
	NoSpill  bool  `yaml:"no_spill" scope:"site"`

	FabricPlaintext bool `yaml:"fabric_plaintext" scope:"site"`
	NoPacing        bool `yaml:"no_pacing" scope:"site"`
	NoReferences    bool `yaml:"no_references" scope:"site"`

	AllowedPaths []Path `yaml:"allowed_paths" scope:"site"`

	QEMUUser string `yaml:"qemu_user" scope:"site"`
	Cgroup   Path   `yaml:"cgroup" scope:"site"`

	Bridges map[string]string `yaml:"bridges" scope:"site"`

	KernelNetwork KernelNetwork `yaml:"kernel_network,omitempty"`

	NATAllow       []string `yaml:"nat_allow" scope:"site"`
	NATForJobs     bool     `yaml:"nat_for_jobs" scope:"site"`
	ForwardAddress string   `yaml:"forward_address" scope:"machine"`

	Metrics Metrics `yaml:"metrics"`
	Traces  Traces  `yaml:"traces"`

	JobsDir    Path     `yaml:"jobs_dir" scope:"site"`
	JobBridges []string `yaml:"job_bridges" scope:"site"`
}

// Files returns the files of the agent's certificate.
func (a Agent) Files() identity.Files {
	return identity.Files{Cert: string(a.Certificate), Key: string(a.Key), CA: string(a.CA)}
}

// Tier says where a node keeps transient checkpoints.
type Tier struct {
	Dir          Path   `yaml:"dir" scope:"site"`
	SizeMiB      int64  `yaml:"size_mib" scope:"site"`
	FailureGroup string `yaml:"failure_group,omitempty" scope:"machine"`
}

// KernelNetwork says where a node exchanges the frames of networks with the transport kernel.
type KernelNetwork struct {
	Interface string `yaml:"interface" scope:"site"`
	Port      uint16 `yaml:"port,omitempty" scope:"site"`
}
