package remote

import (
	"cmp"
	"path/filepath"
	"regexp"
	"strings"

	"fermata/cmd/internal/rootless"
	"fermata/nodeagent/admission"
)

// JobsDir returns the directory in which jobs find their certificates.
func JobsDir(getenv func(string) string) admission.Dir {
	return cmp.Or(admission.Dir(getenv(EnvJobsDir)), admission.DefaultDir)
}

// OwnJobsDir is the name of JobsDir in the rootless.Scratch of a job that has brought its own daemons.
const OwnJobsDir = "jobs"

// FindJob returns a job that runs on this node, with its own daemons or in an installation.
func FindJob(getenv func(string) string, id string) (admission.Job, error) {
	for _, dir := range rootless.PlacesOf(getenv).InUse() {
		if job, err := admission.Dir(filepath.Join(dir, OwnJobsDir)).Find(id); err == nil {
			return job, nil
		}
	}
	return JobsDir(getenv).Find(id)
}

// JobTarget returns the coordinators of a job, and its certificate.
func JobTarget(job admission.Job) Target {
	return Target{Addresses: job.Coordinators, Files: job.Files()}
}

var notInID = regexp.MustCompile(`[^a-z0-9]+`)

// JobID returns Fermata's form of an ID that a batch system has chosen, such as 42-3-head for 42[3].head.
func JobID(id string) string {
	const most = 40 // see api.CheckJobWord; what follows is the end of a host name
	id = notInID.ReplaceAllString(strings.ToLower(id), "-")
	return strings.Trim(id[:min(len(id), most)], "-")
}
