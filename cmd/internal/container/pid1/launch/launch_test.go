package launch_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/pid1/sshd"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/surroundings"
	"fermata/protocol/login"
	"fermata/protocol/mustrun"
)

type variables = surroundings.Variables

// asGuest is the first argument of this program where it stands in for the first process of a guest.
const asGuest = "as-guest"

func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == asGuest {
		if err := serveAndRun(os.Args[2]); err != nil {
			fmt.Println(err)
		}
		return
	}
	m.Run()
}

// serveAndRun makes the present directory the root, accepts logins, and runs a script as root.
func serveAndRun(script string) error {
	keys, table := login.Keys{User: plan.Login, Secret: login.NewSecret()}, process.NewTable()
	if err := errors.Join(unix.Chroot("."), unix.Sethostname([]byte("g2")),
		os.WriteFile(plan.Keys, keys.Marshal(), 0o400)); err != nil {
		return err
	}
	root := process.Identity{Dir: "/", Env: []string{
		"PATH=" + plan.Commands + ":/image:/usr/bin:" + plan.Tools, "HOME=/root", "IMAGE=image", "GONE=image",
	}}
	logins, err := sshd.Listen(sshd.Config{
		Address: ":22", Keys: keys, Table: table, HostsDir: plan.Dir,
		Identity: func(string) (process.Identity, error) { return root, nil },
	})
	if err != nil {
		return err
	}
	go logins.Serve()
	p, err := table.Start(process.Command{
		Args: []string{"bash", "-c", script}, As: root, Files: [3]*os.File{nil, os.Stdout, os.Stdout},
	})
	if err == nil {
		p.Wait()
	}
	return err
}

// image has the programs of this machine, and accounts that clash with alice's.
const image = `chmod 755 .; mkdir -p usr proc dev etc/profile.d .fermata/bin data; mkdir -m 700 root; mkdir -m 1777 tmp
for dir in bin lib lib64; do ln -s usr/$dir .; done
mount --bind -o ro /usr usr; mount --rbind /proc proc; mount --rbind /dev dev; ip link set lo up
cp "$1" .fermata/init; ln -s ../init .fermata/bin/ssh; : >.fermata/plan.json; ln -s data link; chown 7 data
printf 'root:x:0:0::/root:/bin/sh\nold:x:1234:1::/:/bin/sh\nalice:x:9:9::/:/bin/sh' >etc/passwd
printf 'root:x:0:\nold:x:100:\n' >etc/group; echo '127.0.0.1 g2' >etc/hosts; printf 'g1\ng1\ng2\n' >root/hosts
echo 'PATH=/usr/bin; . /etc/profile.d/*.sh' >etc/profile
exec "$2" ` + asGuest + ` "$3"`

// prelude prepares the guest twice, and defines how a job starts a script.
const prelude = `/.fermata/init prepare </s && /.fermata/init prepare </s
echo '{"home": "/root", "apptainer": true,
	"of_image": ["PATH=/image:/usr/bin", "IMAGE=image", "GONE=image", "my-var=1"]}' >/.fermata/recipe
sif() { mkdir -p /.singularity.d/env; cat >/.singularity.d/env/$1
	echo '{"apptainer": true, "scripts": true, "source": "/a/b.sif", "app": "'"$2"'"}' >/.fermata/recipe; }
launch() { IMAGE=shell /.fermata/init launch /s "$@"; }
job() { launch bash -c "$1"; }
`

func alice() surroundings.Surroundings {
	return surroundings.Surroundings{
		User: &surroundings.User{
			Name: "alice", UID: 1234, Group: surroundings.Group{Name: "staff", GID: 100}, Home: "/home/a/alice",
			Groups: []surroundings.Group{{Name: "project", GID: 200}, {GID: 300}}, Shell: "/bin/none",
		},
		Inherited: variables{
			"IMAGE": "host", "OWN": "caf\xe9\n2", "TMPDIR": "/scratch/7", "SLURM_NODEID": "5", "STEPS": "host",
			"BASH_FUNC_greet%%": "() { echo hello\n}",
		},
		Unset: []string{"GONE"},
		Overriding: variables{
			"SLURM_NODEID": "0", "SLURMD_NODENAME": "g1", "STEPS": "job",
			"FERMATA_HOSTFILE": "/root/hosts", "HYDRA_HOST_FILE": "/root/hosts",
		},
		Evaluated: variables{"STEPS": `$IMAGE:$OWN:\$x:"q"`, "PREPEND_PATH": "/first", "APPEND_PATH": "/last"},
		Limits:    []surroundings.Limit{{Resource: unix.RLIMIT_NOFILE, Soft: 300, Hard: 1 << 40}},
		Umask:     new(uint32(0o027)), Dir: "/link",
	}
}

// The results for variables are those of Apptainer 1.4.5, apart from our directories in PATH.
func TestGuest(t *testing.T) {
	mustrun.Need(t, mustrun.NetNS)
	program := filepath.Join(t.TempDir(), "init")
	build := exec.CommandContext(t.Context(), "go", "build", "-ldflags=-s -w", "-o", program, "fermata/cmd/fermata-init")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if said, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, said)
	}
	const ours = "/.fermata/job-bin:/.fermata/bin:"
	const who = "uid=1234(alice) gid=100(staff) groups=100(staff),200(project),300"
	withPath, lost := alice(), alice()
	withPath.Evaluated["PATH"], lost.Dir = "/usr/bin", "/none"
	for name, c := range map[string]struct {
		surroundings.Surroundings
		script string
		want   []string
	}{
		"accounts and directories": {alice(), `cat /etc/passwd /etc/group
			stat -c '%U %a' /home/a /home/a/alice /scratch/7`, []string{
			"root:x:0:0::/root:/bin/sh", "alice:x:1234:100::/home/a/alice:/bin/sh",
			"root:x:0:", "staff:x:100:alice", "project:x:200:alice", "root 755", "alice 700", "alice 700",
		}},
		"an existing directory keeps its owner": {
			surroundings.Surroundings{User: alice().User, Inherited: variables{"TMPDIR": "/data"}},
			`stat -c %u /data`, []string{"7"},
		},
		"the command": {alice(), `echo in | job 'id; echo $HOME $PWD $(umask) $(ulimit -Sn) $IMAGE ${GONE-none} $SLURM_NODEID
			greet; echo "$OWN" $STEPS; echo $PATH; cat /dev/stdin $HYDRA_HOST_FILE >/dev/stderr'`, []string{
			who, "/home/a/alice /link 0027 300 image none 0", "hello", "caf\xe9", `2 image::$x:"q"`,
			ours + "/first:/image:/usr/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/sbin:/bin:/last:/.fermata/tools",
			"in", "g1", "g1", "g2",
		}},
		"our commands stay": {withPath, `job 'echo $PATH'; launch bash -lc 'echo $PATH'`, []string{
			ours + "/usr/bin:/.fermata/tools", ours + "/usr/bin:/.fermata/tools",
		}},
		"only variables": {
			surroundings.Surroundings{Inherited: variables{"A": "1"}}, `cd /tmp; job 'echo $(id -u) $HOME $PWD $A'`,
			[]string{"0 /root /tmp 1"},
		},
		"the scripts of a SIF run as the user": {alice(), `echo 'export PATH="${PATH:-/opt}"' | sif 10-docker2singularity.sh
			echo 'a=(x y); export A=${a[1]}:$HOME:$PWD:$(id -un):${OWN-none} IMAGE=; B=1; umask 77; echo hi' | sif 90-e.sh
			job 'echo $A ${B-none} ${IMAGE-none} $(umask) $APPTAINER_NAME $APPTAINER_COMMAND; echo $PATH'`, []string{
			"hi", "y:/home/a/alice:/link:alice:none none none 0077 b.sif exec",
			ours + "/first:/opt:" + plan.UsualPath + ":/last:/.fermata/tools",
		}},
		"as conda activates": {alice(), `echo 'f() { \local a="$1"; \eval "\export A=\"$a\""; builtin export B=2; }
			f "x y"; export -f f' | sif 90-e.sh; job 'echo "$A" $B ${a-none}' 2>/dev/null`, []string{"x y 2 none"}},
		"a script that exits": {alice(), `echo 'false; exit' | sif 90-e.sh; launch true; echo $?`, []string{
			"fermata-init: read the image's environment: /.singularity.d/env/90-e.sh: it ends with exit status 1", "125",
		}},
		"apps": {alice(), `mkdir -p /scif/apps/{a,b}; echo 'export IS=$SINGULARITY_APPNAME' | sif 95-apps.sh b
			job 'echo $IS'; sif 99-none.sh c </dev/null; launch true`,
			[]string{"b", `fermata-init: the image has no app "c", but only a, b`}},
		"no shell drops a variable": {alice(), `launch printenv my-var; launch ssh g2 printenv my-var
			launch ssh g2 'true; printenv my-var'`, []string{"1", "1", "1"}},
		"statuses": {alice(), `echo 'exit 3' >/data/plain; chmod +x /data/plain
			for c in none ./none /etc/passwd ./plain; do launch $c 2>/dev/null; echo $?; done`,
			[]string{"127", "127", "126", "3"}},
		"CR LF": {alice(), `printf '#!/bin/sh\r\n' >/data/s; chmod +x /data/s; launch ./s 2>&1 | grep -o 'CR LF.*'`,
			[]string{"CR LF, so the name of its interpreter ends with a CR; convert it with dos2unix"}},
		"holes": {alice(), `echo x | dd of=/data/f bs=1M seek=2 status=none; /.fermata/init data </data/f`,
			[]string{"2097152 2101248", "end"}},
		"no directory": {lost, `launch true; echo $?`, []string{
			"fermata-init: enter the working directory: chdir /none: no such file or directory", "125",
		}},
		"ssh carries": {alice(), `cat >/tmp/show <<'E'
id; echo $PWD $(umask) $(ulimit -Sn) $(ulimit -Ss) ${#BIG} ${IMAGE-none} ${PMI_FD-none} $SLURM_NODEID $SLURMD_NODENAME
greet; echo "$OWN" >/dev/stderr; stat -c %U $TMPDIR; exit 4
E
			job 'umask 77; ulimit -Sn 200 -s 4096; unset IMAGE; export BIG=$(printf %100000s) PMI_FD=5 TMPDIR=/tmp/a/b
			ssh g2 ". /tmp/show 2>&1"; echo $?
			ssh alice@g2 id; ssh root@g2 id -u; env -i /.fermata/bin/ssh g2 id'`, []string{
			who, "/home/a/alice 0077 200 4096 100000 none none 1 g2", "hello", "caf\xe9", "2", "alice", "4", who, "0", who,
		}},
		"ssh outside a job": {alice(), `A=1 ssh g2 'echo ${A-none} $IMAGE'`, []string{"none image"}},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			encoded, err := c.Encode()
			self, selfErr := os.Executable()
			if err := errors.Join(err, selfErr, os.WriteFile(dir+"/s", encoded, 0o600)); err != nil {
				t.Fatal(err)
			}
			guest := exec.CommandContext(t.Context(), "sh", "-ec", "umask 22;"+image, "sh", program, self, prelude+c.script)
			guest.Dir = dir
			guest.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS | unix.CLONE_NEWNET | unix.CLONE_NEWUTS}
			said, err := guest.CombinedOutput()
			if d := cmp.Diff(c.want, strings.Split(strings.TrimSuffix(string(said), "\n"), "\n")); err != nil || d != "" {
				t.Errorf("%v\n%s", err, d)
			}
		})
	}
}
