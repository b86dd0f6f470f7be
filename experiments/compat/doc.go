// Package compat has only tests. They check two promises to the users of the last release: their programs keep
// working, and their stored data opens whole.
//
// The tests build that release from the repository's history, and keep its binary in build/compat. They compare
// the exported Go names, the gRPC descriptors, the commands with their flags, and the keys of files. Then they
// upgrade a site with running guests, one daemon at a time, and compare exit statuses and JSON fields on the way.
//
// The directory testdata has repositories that earlier releases have written. Never rewrite one.
// After a release, change the constant release, and add a repository if the release has a new format:
//
//	go test ./experiments/compat -run TestRepositories -write COMMIT
package compat
