package config

import (
	"slices"

	"fermata/cmd/internal/lab/labnet"
)

// Source returns what a command may dial after it has read these settings from a file.
func (a Agent) Source(file string) labnet.Source {
	addresses := append([]string{a.Listen}, a.Coordinators...)
	return labnet.Source{Addresses: addresses, Config: file, Certificate: string(a.Certificate)}
}

// Source returns what a command may dial after it has read these settings from a file.
func (c Coordinator) Source(file string) labnet.Source {
	addresses := slices.Concat(c.Listen, c.Etcd.Endpoints)
	return labnet.Source{Addresses: addresses, Config: file, Certificate: string(c.Certificate)}
}
