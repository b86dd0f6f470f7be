package main

import "fermata/experiments/guests/quick"

// debianEtcd is the program of Debian's package etcd-server.
const debianEtcd = "/usr/bin/etcd"

// images returns the RAM disks that the samples in configs/campaigns name.
func images() []quick.Image {
	etcd := quick.WithLibraries()
	etcd["/bin/etcd"] = debianEtcd
	return []quick.Image{
		quick.Register(), quick.Shipper(), quick.SQLite(),
		{Name: "etcd-old", Files: etcd},
		{Name: "etcd-new", Programs: []quick.Program{{Name: "etcd", Package: "go.etcd.io/etcd/server/v3"}}},
	}
}
