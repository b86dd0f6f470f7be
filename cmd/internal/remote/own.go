package remote

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"fermata/cmd/internal/lab/ownlab"
	"fermata/protocol/client"
	"fermata/protocol/fault"
)

// StartLab is the hint for a user whose lab does not run.
const StartLab = `"fermata lab start" starts a lab of your own, and so does "fermata up"`

// OwnLab returns the user's own lab, if that is where commands go: the user is not root, and no flag, variable or file
// of this machine tells of an installation. Whether an installation answers plays no part.
func (o Options) OwnLab(getenv func(string) string) (_ ownlab.Lab, applies bool) {
	if os.Geteuid() == 0 || o.Given() ||
		cmp.Or(getenv(EnvCoordinator), getenv(EnvLab), getenv(EnvCerts), getenv(EnvJob)) != "" ||
		slices.ContainsFunc([]string{"operator.yaml", "coordinator.yaml", "agent.yaml"}, func(name string) bool {
			_, err := os.Lstat(filepath.Join(cmp.Or(o.ConfigDir, ConfigDir), name))
			return !errors.Is(err, fs.ErrNotExist)
		}) {
		return ownlab.Lab{}, false
	}
	lab, err := ownlab.Find(getenv)
	return lab, err == nil
}

// Given reports whether any of the flags is set.
func (o Options) Given() bool {
	return len(o.Coordinator) > 0 || o.Plaintext || cmp.Or(o.Lab, o.Cert, o.Key, o.CA) != ""
}

// TargetOf returns the coordinator of a lab.
func TargetOf(lab string) Target {
	c := client.Lab(lab)
	return Target{Addresses: c.Addresses, Files: c.Files}
}

// resolveOwn refuses a lab that does not run.
func (o Options) resolveOwn(lab ownlab.Lab) (Target, error) {
	switch state, _, err := lab.Look(); {
	case err != nil:
		return Target{}, err
	case state == ownlab.Absent:
		return Target{}, fault.WithHint(o.noCoordinator(), StartLab)
	case state == ownlab.Stopped:
		return Target{}, fault.WithHint(fault.New(fault.Unavailable, "your lab is not running"),
			`start it with "fermata lab start"`)
	case state == ownlab.Changing:
		return Target{}, fault.WithHint(fault.New(fault.Unavailable, "your lab is starting or stopping"),
			`"fermata lab start" waits until it runs`)
	}
	return TargetOf(lab.Dir), nil
}
