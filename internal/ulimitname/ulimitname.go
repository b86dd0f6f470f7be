// Package ulimitname knows the names that container engines have for the resources of setrlimit(2).
package ulimitname

import "slices"

// All returns the names in the order of their numbers in Linux (asm-generic/resource.h).
func All() []string {
	return []string{
		"cpu", "fsize", "data", "stack", "core", "rss", "nproc", "nofile", "memlock", "as", "locks", "sigpending",
		"msgqueue", "nice", "rtprio", "rttime",
	}
}

// Parse returns the number of a resource.
func Parse(name string) (resource int, known bool) {
	resource = slices.Index(All(), name)
	return resource, resource >= 0
}
