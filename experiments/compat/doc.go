// Package compat has only tests. They check two promises to the users of earlier releases: their programs keep
// working, and their stored data opens whole.
//
// The tests build a release from the repository's history, and keep its binary in build/compat. They compare
// the exported Go names, the gRPC descriptors, the commands with their flags, and the keys of files. They take a
// site from the last release to this version, and back. Long tests do that with running guests, one daemon at a time,
// and compare exit statuses and JSON fields on the way. They also continue the jobs and campaigns that a release has
// begun. Only long tests compile a release.
//
// The directory testdata has repositories that earlier releases have written. Never rewrite one.
// After a release, put it first in releases, and empty newPublic. If it has a new format, add a row to kept, and run:
//
//	go test ./experiments/compat -run TestRepositories -write COMMIT
package compat
