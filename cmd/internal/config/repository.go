package config

import (
	"context"

	"fermata/imageio/seal"
	"fermata/protocol/fault"
)

// Key says where the key of an encrypted repository is. The zero value stands for a
// repository without encryption.
type Key struct {
	File    Path   `yaml:"repository_key_file" scope:"site"`
	Command string `yaml:"repository_key_command" scope:"site"` // prints the key
}

// Repository holds the settings that say where the repository and its key are. They are the
// same in the configuration files of all daemons.
type Repository struct {
	Dir Path `yaml:"repository" scope:"site"`
	Key Key  `yaml:",inline"`
}

// Load reads the key from its file or runs the command that prints it. It returns nil if k is
// the zero value.
func (k Key) Load(ctx context.Context) (*seal.Key, error) {
	if err := k.Check(); err != nil {
		return nil, err
	}
	return k.read(ctx)
}

// Check returns an error if k names both a file and a command.
func (k Key) Check() error {
	if k.File != "" && k.Command != "" {
		return fault.New(fault.Invalid, "repository key: give a file or a command, not both")
	}
	return nil
}

func (k Key) read(ctx context.Context) (*seal.Key, error) {
	var key seal.Key
	var err error
	switch {
	case k.File != "":
		key, err = seal.KeyFile(string(k.File))
	case k.Command != "":
		key, err = seal.KeyCommand(ctx, k.Command)
	default:
		return nil, nil
	}
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "")
	}
	return &key, nil
}
