package config

import (
	"time"

	"fermata/protocol/identity"
)

// Coordinator is the content of a coordinator's configuration file. configs/coordinator.yaml
// explains the fields.
type Coordinator struct {
	Listen    []string `yaml:"listen" as:"hosts" scope:"machine"`
	Advertise string   `yaml:"advertise" scope:"machine"`

	Repository Repository `yaml:",inline"`

	Certificate Path `yaml:"certificate" scope:"machine"`
	Key         Path `yaml:"key" scope:"machine"`
	CA          Path `yaml:"ca" scope:"site"`
	Plaintext   bool `yaml:"plaintext" scope:"site"`

	Etcd struct {
		Embedded    Path          `yaml:"embedded" scope:"machine"`
		Endpoints   []string      `yaml:"endpoints" as:"hosts" scope:"site"`
		Certificate Path          `yaml:"certificate" scope:"site"`
		Key         Path          `yaml:"key" scope:"site"`
		CA          Path          `yaml:"ca" scope:"site"`
		Prefix      string        `yaml:"prefix" scope:"site"`
		LeaderTTL   time.Duration `yaml:"leader_ttl" scope:"site"`

		Username     string         `yaml:"username" scope:"site"`
		PasswordFile Path           `yaml:"password_file" scope:"site"`
		CompactAfter *time.Duration `yaml:"compact_after" scope:"site"`
	} `yaml:"etcd"`

	// Writers limits how many nodes write to the repository at the same time.
	Writers int `yaml:"writers" scope:"site"`

	Verify struct {
		Every time.Duration `yaml:"every" scope:"site"`
		Part  string        `yaml:"part" scope:"site"` // 1/N
	} `yaml:"verify"`
	PurgeAge time.Duration `yaml:"purge_age" scope:"site"`
	// UpkeepCallsPerS limits the calls of sweeps, retention, verifications and renewals to the file system.
	UpkeepCallsPerS int `yaml:"upkeep_calls_per_s" scope:"site"`

	OnEvent []struct {
		Events  []string `yaml:"events" scope:"site"`
		Command `yaml:",inline"`
	} `yaml:"on_event"`
	Fence Command `yaml:"fence"`

	Metrics Metrics `yaml:"metrics"`
	Traces  Traces  `yaml:"traces"`
	Web     struct {
		Listen string `yaml:"listen" scope:"machine"`
	} `yaml:"web"`

	JobExpiry time.Duration `yaml:"job_expiry" scope:"site"`
	JobLimits struct {
		Clusters      int   `yaml:"clusters" scope:"site"`
		Checkpoints   int   `yaml:"checkpoints" scope:"site"`
		RepositoryMiB int64 `yaml:"repository_mib" scope:"site"`
		OverlayMiB    int64 `yaml:"overlay_mib" scope:"site"`

		Transient time.Duration `yaml:"transient" scope:"site"`
		TierMiB   int64         `yaml:"tier_mib" scope:"site"`
	} `yaml:"job_limits"`

	NodeLeaseTTL time.Duration `yaml:"node_lease_ttl" scope:"site"`
	Timeouts     struct {
		Timeouts `yaml:",inline"`
		// Describe is the former name of Status.
		Describe *time.Duration `yaml:"describe" scope:"site"`
	} `yaml:"timeouts"`
}

// Files returns the files of the coordinator's certificate.
func (c Coordinator) Files() identity.Files {
	return identity.Files{Cert: string(c.Certificate), Key: string(c.Key), CA: string(c.CA)}
}

// Command has the same fields as site.Command.
type Command struct {
	Args    []string      `yaml:"command" scope:"site"`
	Timeout time.Duration `yaml:"timeout" scope:"site"`
}

// Timeouts has the same fields as coordinator.Timeouts.
type Timeouts struct {
	Status  time.Duration `yaml:"status" scope:"site"`
	Create  time.Duration `yaml:"create" scope:"site"`
	Release time.Duration `yaml:"release" scope:"site"`
	Destroy time.Duration `yaml:"destroy" scope:"site"`
	Prepare time.Duration `yaml:"prepare" scope:"site"`
	Cut     time.Duration `yaml:"cut" scope:"site"`
	Persist time.Duration `yaml:"persist" scope:"site"`
	Finish  time.Duration `yaml:"finish" scope:"site"`
}
