package archive

import "testing"

func TestMountPointOf(t *testing.T) {
	const table = "/dev/a / ext4\n#x /scratch/old nfs\nmds:/fs /scratch/ lustre _netdev 0 0\n/dev/b none swap\n"
	for dir, want := range map[string]string{"/scratch/old/r": "/scratch", "/scratch": "/scratch", "/scratch2/r": ""} {
		if got := mountPointOf(dir, table); got != want {
			t.Errorf("%s is on %q, want %q", dir, got, want)
		}
	}
}
