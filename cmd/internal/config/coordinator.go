package config

import (
	"time"

	"fermata/protocol/identity"
)

// Coordinator is the content of a coordinator's configuration file. configs/coordinator.yaml
// explains the fields.
type Coordinator struct {
	Listen    []string `yaml:"listen" as:"hosts"`
	Advertise string   `yaml:"advertise"`

	Repository Repository `yaml:",inline"`

	Certificate Path `yaml:"certificate"`
	Key         Path `yaml:"key"`
	CA          Path `yaml:"ca"`
	Plaintext   bool `yaml:"plaintext"`

	Etcd struct {
		Embedded    Path          `yaml:"embedded"`
		Endpoints   []string      `yaml:"endpoints" as:"hosts"`
		Certificate Path          `yaml:"certificate"`
		Key         Path          `yaml:"key"`
		CA          Path          `yaml:"ca"`
		Prefix      string        `yaml:"prefix"`
		LeaderTTL   time.Duration `yaml:"leader_ttl"`

		Username     string         `yaml:"username"`
		PasswordFile Path           `yaml:"password_file"`
		CompactAfter *time.Duration `yaml:"compact_after"`
	} `yaml:"etcd"`

	// Writers limits how many nodes write to the repository at the same time.
	Writers int `yaml:"writers"`

	Verify struct {
		Every time.Duration `yaml:"every"`
		Part  string        `yaml:"part"` // 1/N
	} `yaml:"verify"`
	PurgeAge time.Duration `yaml:"purge_age"`

	OnEvent []struct {
		Events  []string `yaml:"events"`
		Command `yaml:",inline"`
	} `yaml:"on_event"`
	Fence Command `yaml:"fence"`

	Metrics Metrics `yaml:"metrics"`
	Traces  Traces  `yaml:"traces"`
	Web     struct {
		Listen string `yaml:"listen"`
	} `yaml:"web"`

	JobExpiry time.Duration `yaml:"job_expiry"`
	JobLimits struct {
		Clusters      int   `yaml:"clusters"`
		Checkpoints   int   `yaml:"checkpoints"`
		RepositoryMiB int64 `yaml:"repository_mib"`
		OverlayMiB    int64 `yaml:"overlay_mib"`

		Transient time.Duration `yaml:"transient"`
		TierMiB   int64         `yaml:"tier_mib"`
	} `yaml:"job_limits"`

	NodeLeaseTTL time.Duration `yaml:"node_lease_ttl"`
	Timeouts     struct {
		Timeouts `yaml:",inline"`
		// Describe is the former name of Status.
		Describe *time.Duration `yaml:"describe"`
	} `yaml:"timeouts"`
}

// Files returns the files of the coordinator's certificate.
func (c Coordinator) Files() identity.Files {
	return identity.Files{Cert: string(c.Certificate), Key: string(c.Key), CA: string(c.CA)}
}

// Command has the same fields as site.Command.
type Command struct {
	Args    []string      `yaml:"command"`
	Timeout time.Duration `yaml:"timeout"`
}

// Timeouts has the same fields as coordinator.Timeouts.
type Timeouts struct {
	Status  time.Duration `yaml:"status"`
	Create  time.Duration `yaml:"create"`
	Release time.Duration `yaml:"release"`
	Destroy time.Duration `yaml:"destroy"`
	Prepare time.Duration `yaml:"prepare"`
	Cut     time.Duration `yaml:"cut"`
	Persist time.Duration `yaml:"persist"`
	Finish  time.Duration `yaml:"finish"`
}
