package trials

import (
	"crypto/md5"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sys/unix"

	"fermata/experiments/internal/containers"
)

const askHealth = "/.fermata/init health"

// serve counts its runs, and leaves a daemon outside its session and its tree. It ends with the status in a file.
const serve = `#!/bin/sh
trap 'exit $(cat /data/status)' USR1
echo $$ >/data/pid
/bin/busybox httpd -p 8080 -h /data
echo run >>/data/runs
while :; do /bin/busybox sleep 1d & wait; done
`

// writeServiceImage writes an image that is healthy once somebody has made /data/open.
func (r *rig) writeServiceImage() {
	tree := r.tree(map[string]string{
		"bin/busybox": "busybox", "serve": serve, "conf/hidden": "", "data/seed": "seed", "empty/hidden": "",
		"etc/passwd": "app:x:1234:99::/:/bin/false\n", "etc/group": "more:x:7:\n", "var/one": "hidden",
	})
	r.check(errors.Join(os.Chown(tree+"/data", 1234, 99), os.Chmod(tree+"/data", 0o750),
		os.Symlink("../run", tree+"/var/run")))
	r.check(containers.Write(r.Context(), filepath.Join(r.Dir, "image"), v1.Config{
		Entrypoint: []string{"false"}, Cmd: []string{"/serve"}, User: "app", Volumes: map[string]struct{}{"/data": {}},
		Healthcheck: &v1.HealthConfig{Test: []string{"CMD-SHELL", "id -u; ls /data/open"}, Interval: time.Hour, Retries: 1},
	}, tree))
}

func (r *rig) serviceFile(guests string) string {
	return r.writeForAll("cluster.yaml", fmt.Appendf(nil, `
name: trial
networks: [{name: a, gateway: true}, {name: b, gateway: true}]
defaults: {memory: 160MiB, accel: tcg, cmdline: %q}
guests:%s`, quickBoot, guests))
}

func (r *rig) awaitBoot(guests string) {
	r.Helper()
	r.until("a login in "+guests, func() bool {
		return r.Command(r.Context(), r.Output(), nil, "exec", guests, "--", "true") == nil
	})
}

func (r *rig) awaitRuns(guest string, runs int) {
	r.Helper()
	r.wantOf(guest, fmt.Sprintf(`until [ $(cat /data/runs 2>&- | wc -l) -ge %d ]; do sleep 0.2; done; wc -l </data/runs`,
		runs), 0, fmt.Sprintf(`^%d\n$`, runs))
}

// killProgram injects kill-process.
func (r *rig) killProgram(guest, lasts string, hits int) {
	r.Helper()
	var said struct{ Hits int }
	r.must(&said, "inject", r.cluster, "kill-process", "--guests", guest, "--for", lasts, "-o", "json")
	if said.Hits != hits {
		r.Errorf("kill-process has %d hits in %s, want %d", said.Hits, guest, hits)
	}
}

// TestLong_Container_IsAService takes about 1 minute.
func TestLong_Container_IsAService(t *testing.T) {
	r := newContainerRig(t, 1)
	r.writeServiceImage()
	conf := r.tree(map[string]string{"a": "bound", "sub/b": ""})
	r.check(errors.Join(os.Chown(conf+"/a", 1234, 5), unix.Chmod(conf+"/a", 0o4640), os.Link(conf+"/a", conf+"/hard"),
		os.Symlink("/nowhere", conf+"/soft"), os.Chmod(conf, 0o755), os.Chtimes(conf+"/a", time.Time{}, time.Unix(77, 0))))
	r.must(nil, "up", "--wait=false", "-f", r.serviceFile(`
  - name: db
    disks: [{name: own, size: 8MiB}]
    container:
      image: image
      entrypoint: false
      terminal: false
      restart: on-failure:2
      health: {interval: 2s}
      mounts:
        - {type: tmpfs, target: /conf/sub/memory, size: 1MiB}
        - {content: told, target: /conf/sub/memory/in/secret, mode: 0400, uid: 1234}
        - {source: `+conf+`, target: /conf}
        - {source: `+conf+`/a, target: /var/one, read_only: true}
        - {type: volume, source: v, target: /empty, nocopy: true, uid: 1234}
        - {type: volume, source: v, target: /var/run/again, read_only: true}
      hostname: other.example
      extra_hosts: [far=192.0.2.1]
      ulimits: {nofile: {soft: 100, hard: 2000000}}
      sysctls: {net.core.somaxconn: 77}
      shm_size: 2MiB
      read_only: true
      groups: [more, 8]
      limits: {memory: 32MiB, cpus: 0.9, pids: 50}
  - name: web
    nics: [{network: b}]
    container:
      image: image
      command: [/serve]
      restart: no
      health: false
      depends_on: [{guest: db, condition: healthy}]
`))
	r.awaitBoot(r.cluster) // db is unhealthy on purpose
	const db, web = "trial/db", "trial/web"
	end := func(r *rig, guest string, status int) {
		r.wantOf(guest, fmt.Sprintf("echo %d >/data/status; kill -USR1 $(cat /data/pid)", status), 0, "")
	}

	r.part("mounts", func(r *rig) {
		r.awaitRuns(db, 1)
		r.wantOf(db, `cd /conf; echo *; stat -c '%a %u:%g %h %Y' a; readlink soft; cat hard sub/memory/in/secret /var/one`,
			0, `^a hard soft sub\n4640 1234:5 2 77\n/nowhere\nboundtoldbound$`)
		r.wantOf(db, `stat -c '%a %u' /data; touch /empty/new; ls /run/again; cat /sys/block/vdc/size /data/seed`,
			0, `^750 1234\nnew\n16384\nseed$`)
		r.wantOf("root@"+db, `touch /new /var/one /run/again/new`, 1, `^(.*Read-only file system\n){3}$`)
		r.wantOf(db, `grep -e ' /dev/shm ' -e '/memory ' /proc/mounts`, 0, `size=2048k.*\n.*noexec.*size=1024k`)
	})
	r.part("settings", func(r *rig) {
		r.wantOf(db, `echo $HOSTNAME $(hostname); grep far /etc/hosts; cat /proc/sys/net/core/somaxconn`,
			0, `^other.example other.example\n192.0.2.1 far\n77\n$`)
		r.wantOf(db, `cd /proc/$(cat /data/pid); grep -he Groups -e 'open files' status limits; `+
			`cd /sys/fs/cgroup$(cut -d: -f3 cgroup); cat memory.max cpu.max pids.max`,
			0, `7 8 99 \n.* 100 +2000000 .*\n33554432\n90000 100000\n50\n$`)
	})
	r.part("health and dependencies", func(r *rig) {
		r.awaitOnConsole("web", "waits for db to be healthy, which is unhealthy")
		r.wantOf("root@"+db, askHealth, 1, `^the container is unhealthy\n.*status 1: 1234 ls: /data/open`)
		r.wantOf(web, "[ ! -e /data/runs ] && "+askHealth, 1, `waits for db`)
		r.killProgram("web", "1h", 0)
		r.must(nil, "inject", "clear", r.cluster)
		r.wantOf(db, "touch /data/open", 0, "")
		r.awaitRuns(web, 1)
		r.wantOf(db, askHealth+" 81", 0, `passes`)
		r.wantOf(web, "/bin/busybox httpd -p 127.0.0.1:8081; "+askHealth+" 8081 8080 && "+askHealth+" 8081",
			2, `no health check\nnothing listens on port 8081`)
	})
	r.part("restart", func(r *rig) {
		const left = `find /dev/shm /conf/sub/memory -type f | sort; grep -c ':1F90 [0-9A-F:]* 06' /proc/net/tcp6; :`
		r.wantOf(db, `touch /dev/shm/a /dev/shm/fermata-a /conf/sub/memory/a; `+
			`cat /sys/fs/cgroup/program/cgroup.procs >/data/old; `+
			`(printf 'GET /seed HTTP/1.0\r\n\r\n'; `+
			`until grep -q ':1F90 [0-9A-F:]* 0[56]' /proc/net/tcp6; do sleep 0.1; done) | `+
			`nc 127.0.0.1 8080 >/dev/null; `+left, 0, `^(/.*\n){4}1\n$`)
		end(r, db, 3)
		r.awaitOnConsole("db", "restarting: /serve has ended with status 3; it starts again in 100ms")
		r.awaitRuns(db, 2)
		r.wantOf(db, `for p in $(cat /data/old); do [ ! -e /proc/$p ] || echo $p; done; `+left,
			0, `^/conf/sub/memory/in/secret\n/dev/shm/fermata-a\n0\n$`)
		r.killProgram("db", "1h", 1)
		r.awaitRuns(db, 3)
		end(r, db, 4)
		r.awaitOnConsole("db", "the program has failed\r\nfermata-init: /serve has ended with status 4")
		r.wantOf(db, askHealth, 3, `status 4`)
	})
	r.part("kill-process", func(r *rig) {
		r.killProgram("web", "1h", 1)
		r.awaitOnConsole("web", "it starts again when the fault ends")
		r.wantOf(web, `while netstat -ltn | grep -q :8080; do sleep 0.1; done; netstat -ltn | grep -c :8081; `+askHealth,
			1, `^1\n/serve was killed`)
		r.must(nil, "inject", "clear", r.cluster)
		r.awaitRuns(web, 2)
	})
	r.part("power cut", func(r *rig) {
		r.wantOf(db, "echo changed >/conf/a; rm /data/open; sync", 0, "")
		r.wantOf(web, "sync", 0, "")
		r.must(nil, "inject", r.cluster, "power-cut", "--guests", "db,web", "--for", "100ms", "--wait")
		r.awaitBoot(r.cluster)
		r.awaitRuns(db, 4)
		r.wantOf(web, askHealth, 1, `waits for`)
		r.wantOf(db, "touch /data/open", 0, "")
		r.awaitRuns(web, 3)
		r.wantOf(db, "cat /conf/hard /var/one; ls /empty", 0, `^changed\nchanged\nnew\n$`)
		end(r, web, 0)
		r.awaitOnConsole("web", "/serve has ended with status 0")
		r.wantOf(web, askHealth+" && "+askHealth+" 8080", 3, `status 0\n.*port 8080`)
	})
}

// TestLong_Container_ServiceMeetsTrouble cuts the power while a large bind is copied, lets dependencies complete and
// fail, purges the cache, and breaks the disk under a boot. It takes about 3 minutes.
func TestLong_Container_ServiceMeetsTrouble(t *testing.T) {
	r := newContainerRig(t, 2)
	r.writeServiceImage()
	large := make([]byte, 200<<20) // more than the guest has memory
	_, _ = rand.Read(large)        // it never fails
	file := r.writeForAll("large", large)
	r.must(nil, "cluster", "create", "-f", r.serviceFile(`
  - name: once
    container:
      image: image
      command: md5sum </large >>/data/sum
      restart: on-failure
      health: false
      mounts: [{source: large, target: /large}]
  - name: plain
    container:
      image: image
      command: [/serve]
      depends_on: [{guest: once, condition: completed}, {guest: never, required: false}]
  - name: never
    container: {image: image, command: [/serve], restart: no, depends_on: [{guest: once, condition: healthy}]}
`))
	r.must(nil, "cluster", "start", r.cluster)
	cut := func(r *rig, guest string, flags ...string) {
		inject := []string{"inject", r.cluster, "power-cut", "--guests", guest, "--for", "2s", "--wait"}
		r.must(nil, append(inject, flags...)...)
	}
	said := func(r *rig, guest, text string) int {
		console, err := r.Console(r.Context(), r.cluster, guest, 0)
		r.check(err)
		return strings.Count(string(console), text)
	}
	sum := fmt.Sprintf(`^%x  -\n`, md5.Sum(large))

	r.part("power cuts", func(r *rig) {
		const copying = "copying the content of mounts"
		r.must(nil, "inject", r.cluster, "disk-slow", "--guests", "once", "--disk", "binds", "--rate", "2MiB", "--for", "1h")
		r.awaitOnConsole("once", copying)
		cut(r, "once", "--for", "10s", "--after", "9s", "--tear", "any") // ext4 commits every five seconds
		r.must(nil, "inject", "clear", r.cluster)
		r.awaitBoot(r.cluster)
		r.awaitRuns("trial/plain", 1)
		cut(r, "once")
		r.awaitBoot(r.cluster)
		r.wantOf("trial/once", "cat /data/sum; "+askHealth, 0, sum+`sh has ended with status 0 before this boot\n$`)
		if n := said(r, "once", copying); n != 2 {
			r.Errorf("%d of three boots have copied, want two", n)
		}
		r.wantOf("trial/never", askHealth, 3, `it needs once to be healthy`)
	})
	r.part("a kill that nobody ends", func(r *rig) {
		r.killProgram("plain", "15s", 1)
		r.checkpoint()
		r.must(nil, "rollback", r.cluster)
		r.awaitRuns("trial/plain", 2)
	})
	r.part("purge", func(r *rig) {
		r.must(nil, "cluster", "stop", r.cluster)
		for _, from := range []string{file, "a checkpoint"} {
			roots, err := filepath.Glob(r.Dir + "/containers/0/" + strings.Repeat("?", 64) + "/root")
			r.check(err)
			for _, root := range roots {
				// At first the image stays, so that the error has to be about the bound files.
				if info, err := os.Stat(root); from != file || err == nil && info.Size() >= int64(len(large)) {
					r.check(os.RemoveAll(filepath.Dir(root)))
				}
			}
			err = r.Command(r.Context(), r.Output(), nil, "restart", r.cluster)
			if !strings.Contains(fmt.Sprint(err), "refill") {
				r.Errorf("a restart without the bound files says %v", err)
			}
			type refilled struct{ Kind, From string }
			var said struct{ Files []refilled }
			r.must(&said, "container", "refill", r.cluster, "-o", "json")
			if !slices.Contains(said.Files, refilled{"bound-files", from}) {
				r.Errorf("refilled %v, want the bound files from %s", said.Files, from)
			}
			r.check(os.WriteFile(file, []byte("edited"), 0o644))
		}
		r.must(nil, "restart", r.cluster)
		r.wantOf("trial/once", "md5sum </large", 0, sum)
	})
	r.part("broken", func(r *rig) {
		r.must(nil, "inject", r.cluster, "disk-error", "--guests", "plain", "--disk", "changes", "--for", "1h")
		r.must(nil, "inject", r.cluster, "kill", "--guests", "plain", "--for", "100ms")
		if r.awaitOnConsole("plain", "cannot be set up\r\nfermata-init: "); said(r, "plain", "about to crash") > 0 {
			r.Error("the init blames the program")
		}
	})
}
