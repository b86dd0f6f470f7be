package main

import (
	"path/filepath"

	"fermata/experiments/guests/quick"
)

// debianEtcd is the program of Debian's package etcd-server.
const debianEtcd = "/usr/bin/etcd"

// debianSQLite is the program of Debian's package sqlite3.
const debianSQLite = "/usr/bin/sqlite3"

// images returns the RAM disks that the specifications in configs/campaigns/clusters name.
func images() []quick.Image {
	const loader, libc = "/lib64/ld-linux-x86-64.so.2", "/lib/x86_64-linux-gnu/libc.so.6"
	sqlite := map[string]string{"/bin/sqlite3": debianSQLite, loader: loader, libc: libc}
	for _, library := range []string{"libsqlite3.so.0", "libreadline.so.8", "libtinfo.so.6", "libz.so.1", "libm.so.6"} {
		path := filepath.Join(filepath.Dir(libc), library)
		sqlite[path] = path
	}
	return []quick.Image{
		quick.Register(),
		{Name: "etcd-old", Files: map[string]string{"/bin/etcd": debianEtcd, loader: loader, libc: libc}},
		{Name: "sqlite", Files: sqlite},
		{Name: "etcd-new", Programs: []quick.Program{{Name: "etcd", Package: "go.etcd.io/etcd/server/v3"}}},
	}
}
