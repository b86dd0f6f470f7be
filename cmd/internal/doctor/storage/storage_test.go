package storage

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/doctor"
	"fermata/imageio/vfs/mounttest"
	"fermata/internal/account"
	"fermata/internal/quota"
	"fermata/protocol/mustrun"
)

// want matches patterns against lines of the form "NAME STATUS FOUND -> REMEDY".
func want(t *testing.T, checks []doctor.Check, patterns ...string) {
	t.Helper()
	var lines string
	for _, c := range checks {
		lines += c.Name + " " + string(c.Status) + " " + c.Found + " -> " + c.Remedy + "\n"
	}
	for _, p := range patterns {
		if !regexp.MustCompile("(?m)^" + p).MatchString(lines) {
			t.Errorf("no line matches %q:\n%s", p, lines)
		}
	}
}

func write(t *testing.T, path, content string) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(content), 0o600)); err != nil {
		t.Fatal(err)
	}
}

// judgeLine judges the part of a line of mountinfo that follows the separator.
func judgeLine(t *testing.T, cfg Config, line string) []doctor.Check {
	t.Helper()
	all, err := mountinfo.GetMountsFromReader(strings.NewReader("61 25 0:53 / /mnt rw,relatime shared:5 - "+line), nil)
	if err != nil {
		t.Fatal(err)
	}
	return judge(cfg, mount{all[0]}, observed{})
}

func TestJudge_ReadsMountOptions(t *testing.T) {
	const (
		nfs4  = "nfs4 head:/srv rw,vers=4.2,rsize=1048576,wsize=1048576,namlen=255,"
		tail  = "proto=tcp,timeo=600,retrans=2,sec=sys,clientaddr=192.0.2.2,"
		fresh = "acregmin=0,acregmax=0,acdirmin=0,acdirmax=0,"
		stale = "file-system warn NFS 4.2 at /mnt: its caches may be stale.*lookupcache=none,actimeo=0"
		lfs   = "lustre 192.0.2.3@o2ib:/scratch rw,"
	)
	for line, patterns := range map[string][]string{
		nfs4 + "hard," + tail + "local_lock=none,addr=192.0.2.1":            {stale, "locks ok", "quota ok not visible"},
		nfs4 + "hard," + tail + "lookupcache=none,local_lock=none":          {stale},
		nfs4 + fresh + "hard," + tail + "lookupcache=pos,local_lock=none":   {stale},
		nfs4 + "acregmin=0,acregmax=0,hard," + tail + "lookupcache=none":    {stale},
		nfs4 + fresh + "hard," + tail + "lookupcache=none,local_lock=flock": {"file-system ok NFS 4.2", "locks ok"},
		nfs4 + fresh + "soft,noac," + tail + "lookupcache=none":             {"file-system warn [^;]*soft.*with hard$"},
		"nfs head:/srv rw,vers=3,hard,nolock,proto=tcp,local_lock=all":      {"locks warn only within each machine"},
		"nfs4 head:/srv ro,vers=4.1,hard":                                   {"file-system fail .*read-only"},
		lfs + "checksum,flock,nouser_xattr,lruresize,lazystatfs,noencrypt":  {"file-system ok Lustre", "locks ok"},
		lfs + "checksum,noflock,nouser_xattr,lruresize,lazystatfs":          {"locks warn none.*with flock"},
		lfs + "user_xattr,lazystatfs":                                       {"locks warn none"},
		lfs + "localflock,lazystatfs":                                       {"locks warn only within each machine"},
		"gpfs fs1 rw":                                                       {".* ok GPFS", "quota ok.*mmlsquota"},
		"ceph 192.0.2.4:6789:/ rw,name=hpc,secret=<hidden>,acl":             {"file-system ok .*kernel.*evicted"},
		"ceph hpc@.cephfs=/ rw,name=hpc,acl,recover_session=clean":          {`file-system ok CephFS .* /mnt ->`},
		"fuse.ceph-fuse ceph-fuse rw,user_id=0,group_id=0,allow_other":      {`file-system ok CephFS \(ceph-fuse`},
		"fuse.glusterfs a:/v rw,user_id=0,group_id=0,default_permissions":   {"file-system warn GlusterFS.*prune"},
		"fuse.sshfs a:/ rw,user_id=0,group_id=0":                            {"file-system warn fuse.sshfs.*not know"},
		"ext4 /dev/sda1 rw,errors=remount-ro":                               {"file-system ok ext4 at /mnt: local"},
		"ext4 /dev/sda1 rw,nobarrier":                                       {"file-system warn .*without nobarrier"},
		"overlay o rw,lowerdir=/l,upperdir=/u,workdir=/w,fsync=volatile":    {"file-system warn .*can vanish"},
	} {
		t.Run(line, func(t *testing.T) { want(t, judgeLine(t, Config{Root: t.TempDir()}, line), patterns...) })
	}
}

func TestJudge_ReadsTheSettingsOfTheRightBeeGFSClient(t *testing.T) {
	cfg := Config{Root: t.TempDir()}
	const line = "beegfs beegfs_nodev rw,cfgFile=/etc/beegfs/"
	want(t, judgeLine(t, cfg, line+"good.conf"), "file-system warn BeeGFS.*fsync of a directory.*not in /proc")
	write(t, cfg.Root+"/proc/fs/beegfs/1A-n1/config", "cfgFile = /etc/beegfs/bad.conf\ntuneENOENTCacheValidityMS = 50\n"+
		"tuneRemoteFSync = 0\ntuneUseGlobalFileLocks = 0\nsysCreateHardlinksAsSymlinks = 1\n")
	write(t, cfg.Root+"/proc/fs/beegfs/2B-n1/config", "cfgFile = /etc/beegfs/good.conf\ntuneENOENTCacheValidityMS = 0\n"+
		"tuneRemoteFSync = 1\ntuneUseGlobalFileLocks = 1\nsysCreateHardlinksAsSymlinks = 0\n")
	want(t, judgeLine(t, cfg, line+"good.conf"), "file-system warn BeeGFS[^;]*fsync of a directory[^;]*$", "locks ok")
	want(t, judgeLine(t, cfg, line+"bad.conf"), "locks warn only.*tuneUseGlobalFileLocks = true in /etc/beegfs/bad.conf",
		"file-system fail .*symbolic links.*memory of its servers.*stale.*sysCreateHardlinksAsSymlinks = false")
}

func TestJudge_AcceptsALocalFileSystemForOthersOnlyIfItIsExported(t *testing.T) {
	cfg := Config{Dir: "/mnt/a b/repo", Others: "there are others", Root: t.TempDir()}
	for export, pattern := range map[string]string{
		"/mnt/a\t*(rw,sync,wdelay)\n":          "warn xfs at /mnt: it is local, but there are others",
		"/mnt/a\\040b\t*(rw,sync,wdelay)\n":    "ok .*exported",
		"/\t*(rw,sync)\n":                      "warn .*it is local",
		"/\t192.0.2.0/24(rw,async,crossmnt)\n": "warn .*async.*with sync",
	} {
		write(t, cfg.Root+"/var/lib/nfs/etab", export)
		want(t, judgeLine(t, cfg, "xfs /dev/sdb rw,inode64,noquota"), "file-system "+pattern)
	}
}

func TestJudge_WarnsOfAnExportThatSquashesRoot(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	cfg := Config{Dir: "/mnt/repo", Root: t.TempDir()}
	write(t, cfg.Root+"/var/lib/nfs/etab", "/mnt\t*(rw,sync,wdelay,hide,nocrossmnt,secure,root_squash,no_all_squash)\n")
	want(t, judgeLine(t, cfg, "xfs /dev/sdb rw"), "file-system warn .*squashed on the machines.*--account")
	m := mount{&mountinfo.Info{FSType: "xfs", Mountpoint: "/mnt"}}
	want(t, judge(cfg, m, observed{owner: &account.Account{UID: 7}}), "file-system ok .*as user 7")
}

func TestRoom_WarnsBeforeAndAtALimit(t *testing.T) {
	for pattern, q := range map[string]quota.Quota{
		"ok project 7 uses 1 MiB of 4 MiB ->":       {Bytes: quota.Amount{Used: 1 << 20, Hard: 4 << 20}},
		"warn project 7 uses 95 of 100 files -> de": {Files: quota.Amount{Used: 95, Soft: 100, Hard: 200}},
		"warn .*when the grace time ends":           {Files: quota.Amount{Used: 101, Soft: 100, Hard: 200}},
		"warn .*so checkpoints fail":                {Bytes: quota.Amount{Used: 101, Soft: 100, Expired: true}},
	} {
		q.Of = "project 7"
		want(t, []doctor.Check{room(unix.Statfs_t{}, []quota.Quota{q}, "")}, "quota "+pattern)
	}
}

func TestRoom_WarnsBeforeTheFileSystemIsFull(t *testing.T) {
	for pattern, free := range map[string]struct{ blocks, inodes uint64 }{
		"warn .*only 1 of 100000 inodes": {1 << 29, 1},
		"warn only 4 KiB of":             {1, 5000},
		"ok":                             {1 << 20, 5000},
	} {
		space := unix.Statfs_t{Frsize: 4096, Blocks: 1 << 30, Bavail: free.blocks, Files: 100_000, Ffree: free.inodes}
		want(t, []doctor.Check{room(space, nil, "")}, "quota "+pattern)
	}
}

func TestCheck_FollowsLinksToARealMount(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	dir := t.TempDir()
	point := dir + "/a b"
	mounttest.Mount(t, "tmpfs", point, "size=64k")
	if err := os.Symlink(point, dir+"/link"); err != nil {
		t.Fatal(err)
	}
	cfg := Config{Dir: dir + "/link/not/yet"}
	want(t, Check(t.Context(), cfg), "file-system warn tmpfs at .*/a b.*in memory", "locks ok", "quota ok.*64 KiB of 64")
	write(t, point+"/big", strings.Repeat("x", 64<<10))
	if err := unix.Mount("", point, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY, ""); err != nil {
		t.Fatal(err)
	}
	want(t, Check(t.Context(), cfg), "file-system fail .*read-only", "quota warn the file system is full")
}

// server answers as one that squashes root and has no locks.
type server struct {
	fs.Inode
	hang chan struct{} // statfs waits for it
}

func (s *server) OnAdd(ctx context.Context) {
	if s.IsRoot() {
		s.AddChild("fermata-repository", s.NewPersistentInode(ctx, &server{}, fs.StableAttr{}), false)
	}
}

func (*server) Access(context.Context, uint32) syscall.Errno { return syscall.EACCES }

func (*server) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) { return nil, 0, 0 }

func (*server) Getlk(context.Context, fs.FileHandle, uint64, *fuse.FileLock, uint32, *fuse.FileLock) syscall.Errno {
	return syscall.ENOSYS
}

func (s *server) Statfs(context.Context, *fuse.StatfsOut) syscall.Errno { <-s.hang; return 0 }

func TestCheck_AsksTheServer(t *testing.T) {
	mustrun.Need(t, mustrun.Root, mustrun.FUSE)
	cfg, s := Config{Dir: t.TempDir()}, &server{hang: make(chan struct{})}
	options := fuse.MountOptions{Name: "ceph-fuse", DirectMountStrict: true, EnableLocks: true}
	if _, err := fs.Mount(cfg.Dir, s, &fs.Options{MountOptions: options}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := mounttest.Unmount(cfg.Dir); err != nil {
			t.Error(err)
		}
	})
	over, cancel := context.WithCancel(t.Context())
	cancel()
	want(t, Check(over, cfg), "file-system warn by its path, CephFS.*has not answered")
	close(s.hang)
	want(t, Check(t.Context(), cfg), "file-system warn .*root is squashed", `locks warn none \(function not implemented`)
}
