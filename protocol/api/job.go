package api

import (
	"crypto/sha256"
	"fmt"
	"regexp"
	"strings"

	"fermata/protocol/fault"
)

// jobWord matches the ID of a job and the key of its cluster. With a user ID, either fits into a name.
var jobWord = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,38}[a-z0-9])?$`)

// CheckJobWord returns an error (invalid) unless word can be the ID of a job, or the key of its cluster.
// The error calls it what.
func CheckJobWord(what, word string) error {
	if !jobWord.MatchString(word) {
		return fault.New(fault.Invalid, "%s %.60q: want 1 to 40 of a-z, 0-9 and -, no - at the ends", what, word)
	}
	return nil
}

var notInJobWord = regexp.MustCompile(`[^a-z0-9]+`)

// JobKey returns the key for a name that a user has chosen, such as that of a job. A name that is no valid key gets
// a digest, so that Sim_A and sim.a do not continue each other's work.
func JobKey(name string) string {
	if jobWord.MatchString(name) || strings.TrimSpace(name) == "" {
		return name
	}
	const readable = 31 // a dash and eight digits follow
	plain := strings.Trim(notInJobWord.ReplaceAllString(strings.ToLower(name), "-"), "-")
	plain = strings.TrimRight(plain[:min(len(plain), readable)], "-")
	sum := sha256.Sum256([]byte(name))
	return strings.TrimLeft(fmt.Sprintf("%s-%x", plain, sum[:4]), "-")
}

// StepJob is the step of events whose text is meant for the output of a job.
const StepJob = "job"

// Text names the job in messages.
func (j *Job) Text() string { return fmt.Sprintf("job %s of user %d", j.GetId(), j.GetUid()) }

// Same reports whether both are attempts of one job.
func (j *Job) Same(other *Job) bool {
	return j.GetUid() == other.GetUid() && j.GetId() == other.GetId()
}

// Is reports whether both are the same attempt.
func (j *Job) Is(other *Job) bool { return j.Same(other) && j.GetAttempt() == other.GetAttempt() }

// Attempt returns the attempt of a job that the node reports, or 0.
func (n *NodeInfo) Attempt(job *Job) uint64 {
	for _, j := range n.GetJobs() {
		if j.Same(job) {
			return j.GetAttempt()
		}
	}
	return 0
}

// Hosts reports whether the node reports this very attempt.
func (n *NodeInfo) Hosts(job *Job) bool {
	return job.GetAttempt() != 0 && n.Attempt(job) == job.GetAttempt()
}
