package remote

import (
	"cmp"
	"regexp"
	"strings"

	"fermata/nodeagent/admission"
)

// JobsDir returns the directory in which jobs find their certificates.
func JobsDir(getenv func(string) string) admission.Dir {
	return cmp.Or(admission.Dir(getenv(EnvJobsDir)), admission.DefaultDir)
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
