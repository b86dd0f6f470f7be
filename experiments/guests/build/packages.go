package main

import (
	"context"
	"slices"

	"fermata/experiments/deb"
)

// mpiPackages are Open MPI and the libraries that it needs for TCP, its only transport
// here. The libraries of other transports (UCX, libfabric, PSM) are not in the image,
// and neither are the plugins that need them. libc6 is listed so that the image does
// not depend on the host's C library.
var mpiPackages = []string{
	"openmpi-bin", "openmpi-common", "libopenmpi3", "libopenmpi-dev",
	"libhwloc15", "libpmix2", "libevent-core-2.1-7", "libevent-pthreads-2.1-7",
	"libmunge2", "libudev1", "zlib1g", "libc6",
}

// agentPackages are QEMU's guest agent and the libraries it needs.
var agentPackages = []string{"qemu-guest-agent", "libglib2.0-0", "libpcre2-8-0", "libnuma1", "liburing2"}

// appPackages are the applications of the second image, and the libraries they
// need: HPC Challenge with the reference BLAS, and Redis.
var appPackages = []string{
	"hpcc", "libblas3",
	"redis-server", "redis-tools", "libatomic1", "libjemalloc2", "liblzf1", "libssl3", "libsystemd0",
	"libstdc++6", "libgcc-s1", "libcap2", "libgcrypt20", "libgpg-error0", "liblzma5", "libzstd1", "liblz4-1",
}

// resolve asks apt for the current archives of all these packages.
func resolve(ctx context.Context) ([]deb.Archive, error) {
	kernel, err := deb.CloudKernel(ctx)
	if err != nil {
		return nil, err
	}
	return deb.Source{}.Resolve(ctx, slices.Concat([]string{kernel}, mpiPackages, agentPackages, appPackages)...)
}
