// Package config reads the configuration files of the daemons, for which configs/agent.yaml and
// configs/coordinator.yaml are samples. Other commands use it to find the repository and the
// certificates of this machine.
package config

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"fermata/cmd/internal/remote"
	"fermata/cmd/internal/setting"
	"fermata/protocol/fault"
)

// Path is the type of every setting that names a file or a directory.
type Path = setting.Path

// Read decodes a daemon's configuration file. An error names the line and the key of each problem.
func Read(path string, into any) error {
	err := setting.Reader{}.Read(path, into)
	if errors.As(err, new(*fs.PathError)) {
		return fault.Wrap(fault.Invalid, err, "configuration")
	}
	return err
}

// AgentPath is the configuration file of this machine's agent.
const AgentPath = remote.ConfigDir + "/agent.yaml"

const coordinatorPath = remote.ConfigDir + "/coordinator.yaml"

// RepositoryHere returns the repository that the daemons of this machine use. Dir is empty if
// their configuration files name none.
func RepositoryHere() (Repository, error) {
	if r, err := RepositoryOf(coordinatorPath); err != nil || r.Dir != "" {
		return r, err
	}
	var a Agent
	err := readIfThere(AgentPath, &a)
	return a.Repository, err
}

// PurgeAgeHere returns the purge age of this machine's coordinator, if that uses the repository in dir, and
// otherwise 0.
func PurgeAgeHere(dir string) time.Duration { return coordinatorOf(dir).PurgeAge }

// UpkeepCallsHere is like PurgeAgeHere, for the calls a second that upkeep may make.
func UpkeepCallsHere(dir string) int { return coordinatorOf(dir).UpkeepCallsPerS }

func coordinatorOf(dir string) (c Coordinator) {
	if Read(coordinatorPath, &c) != nil || filepath.Clean(string(c.Repository.Dir)) != filepath.Clean(dir) {
		return Coordinator{}
	}
	return c
}

// RepositoryOf returns the repository that a coordinator's configuration file names. Dir is empty if there is no file.
func RepositoryOf(path string) (Repository, error) {
	var c Coordinator
	err := readIfThere(path, &c)
	return c.Repository, err
}

func readIfThere(path string, into any) error {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return Read(path, into)
}
