package main

import "fermata/experiments/guests/quick"

// debianEtcd is the program of Debian's package etcd-server.
const debianEtcd = "/usr/bin/etcd"

// images returns the RAM disks that the specifications in configs/campaigns/clusters name.
func images() []quick.Image {
	const loader, libc = "/lib64/ld-linux-x86-64.so.2", "/lib/x86_64-linux-gnu/libc.so.6"
	return []quick.Image{
		quick.Register(),
		{Name: "etcd-old", Files: map[string]string{"/bin/etcd": debianEtcd, loader: loader, libc: libc}},
		{Name: "etcd-new", Programs: []quick.Program{{Name: "etcd", Package: "go.etcd.io/etcd/server/v3"}}},
	}
}
