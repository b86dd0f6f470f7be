package lab

import (
	"fmt"
	"path/filepath"

	nodetier "fermata/nodeagent/tier"
)

type tierSettings struct {
	Dir     string `yaml:"dir"`
	SizeMiB int64  `yaml:"size_mib"`
}

type storageSettings struct {
	MiBPerS int64 `yaml:"mib_per_s"`
}

// tierSettings puts the tier of a node beside its guests' memory, which ends with the lab.
func (l *lab) tierSettings(node string) *tierSettings {
	if l.cfg.NodeTierMiB == 0 {
		return nil
	}
	return &tierSettings{Dir: filepath.Join(l.layout.memory, node+".tier"), SizeMiB: l.cfg.NodeTierMiB}
}

func (l *lab) storageSettings() *storageSettings {
	if l.cfg.StorageMiBPerS == 0 {
		return nil
	}
	return &storageSettings{MiBPerS: l.cfg.StorageMiBPerS}
}

// checkStorage refuses settings with which the agents would not start.
func (c *Config) checkStorage() error {
	if least := int64(nodetier.MinBytes >> 20); c.NodeTierMiB != 0 && c.NodeTierMiB < least {
		return fmt.Errorf("--tier %d: want at least %d MiB", c.NodeTierMiB, least)
	}
	if c.StorageMiBPerS < 0 {
		return fmt.Errorf("--storage-rate %d: must not be negative", c.StorageMiBPerS)
	}
	return nil
}
