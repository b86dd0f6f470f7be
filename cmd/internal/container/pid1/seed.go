package pid1

import (
	"encoding/json"
	"errors"
	"io/fs"
	"path/filepath"

	"fermata/internal/seedfile"
	"fermata/protocol/login"
)

// seed is what the init needs of the disk that the node has made for cloud-init.
type seed struct {
	Hostname string `json:"local-hostname"`
	Cards    []struct {
		MAC     string `json:"mac_address"`
		Subnets []struct {
			Type string `json:"type"`
		} `json:"subnets"`
	} `json:"config"`
	keys       login.Keys
	diskBefore string // it has the bound files, if there are any
}

func readSeed() (s seed, err error) {
	disks, _ := filepath.Glob("/dev/vd[c-z]") // the pattern is valid
	if len(disks) == 0 {
		return s, fs.ErrNotExist
	}
	last := disks[len(disks)-1]
	if len(disks) > 1 {
		s.diskBefore = disks[len(disks)-2]
	}
	meta, metaErr := seedfile.Read(last, "meta-data")
	network, networkErr := seedfile.Read(last, "network-config")
	keys, keysErr := seedfile.Read(last, login.SeedFile)
	if err := errors.Join(metaErr, networkErr, keysErr); err != nil {
		return s, err
	}
	s.keys, err = login.Parse(keys)
	return s, errors.Join(err, json.Unmarshal(meta, &s), json.Unmarshal(network, &s))
}
