package cgroup

import (
	"slices"
	"testing"
)

func TestParse(t *testing.T) {
	const mountinfo = `22 1 0:20 / /sys rw - sysfs sysfs rw
30 22 0:25 / /sys/fs/cgroup/cpuset rw shared:9 - cgroup cgroup rw,cpuset
31 22 0:26 / /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct
32 22 0:27 /other /mnt/other rw - cgroup2 cgroup2 rw
33 22 0:27 /box /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw
`
	got := parse("4:memory:/unmounted\n3:cpu,cpuacct:/slurm/job_7\n0::/box/a:b\n", mountinfo)
	want := []Group{
		{Mount: "/sys/fs/cgroup/cpu,cpuacct", Dir: "/sys/fs/cgroup/cpu,cpuacct/slurm/job_7"},
		{Mount: "/sys/fs/cgroup/unified", Dir: "/sys/fs/cgroup/unified/a:b", Unified: true},
	}
	if !slices.Equal(got, want) {
		t.Errorf("groups %v, want %v", got, want)
	}
}
