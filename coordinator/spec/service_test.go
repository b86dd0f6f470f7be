package spec_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"fermata/coordinator/spec"
)

func TestContainer_KeysOfAService(t *testing.T) {
	long := strings.Repeat("x", 5000)
	s, _, err := spec.Read("c.yaml", []byte(`
name: c
networks: [{name: a, gateway: true}, {name: b, gateway: true}]
defaults: {memory: 1GiB}
guests:
  - name: web
    container:
      image: /i
      service: My_web
      entrypoint: false
      args: ["\ta\nb", "\n c\n", `+long+`]
      env: ["A:b=$name"]
      restart: on-failure:3
      health: {test: a b, interval: 1s, timeout: 2s, retries: 3, start_period: 4s, start_interval: 5s}
      depends_on: [{guest: db, condition: completed, required: false}, {guest: near}]
      mounts:
        - {source: conf, target: /etc/a/, read_only: true}
        - {content: "\ta\n b\n", target: /b, mode: 0440, uid: 0, gid: 7}
        - {content: "", target: /c}
        - {type: volume, source: v, target: /d, nocopy: true}
        - {type: tmpfs, target: /e, size: 1MiB, exec: true}
      ports: [{target: 80}, {target: 53, published: 54, host_ip: "::1", protocol: udp}]
      hostname: w.example
      extra_hosts: ["x=::1"]
      ulimits: {nofile: {soft: 1, hard: 2}, memlock: -1}
      sysctls: {net.core.somaxconn: 9}
      shm_size: 2MiB
      read_only: true
      groups: [mail, 7]
      limits: {memory: 64MiB, cpus: 0.5, pids: 9}
  - {name: db, nics: [{network: b}], container: {image: /i, restart: no, health: false}}
  - {name: near, container: /i}
`), spec.Origin{Dir: "/specs"})
	if err != nil {
		t.Fatal(err)
	}
	want := &spec.Container{
		Image: "/i", DiskBytes: 32 << 30, Service: "My_web", NoEntrypoint: true, Args: []string{"\ta\nb", "\n c\n", long},
		Env: []string{"A:b=$name"}, Restart: "on-failure:3",
		Health: spec.Health{
			Test: []string{"CMD-SHELL", "a b"}, Interval: time.Second, Timeout: 2 * time.Second, Retries: 3,
			StartPeriod: 4 * time.Second, StartInterval: 5 * time.Second,
		},
		DependsOn: []spec.Dependency{
			{Guest: "db", Condition: spec.Completed, Optional: true}, {Guest: "near", Condition: spec.Started},
		},
		Mounts: []spec.Mount{
			{Type: "bind", Source: "/specs/conf", Target: "/etc/a", ReadOnly: true},
			{Type: "bind", Content: "\ta\n b\n", Target: "/b", Mode: new(uint32(0o440)), UID: new(uint32), GID: new(uint32(7))},
			{Type: "bind", Target: "/c"},
			{Type: "volume", Source: "v", Target: "/d", NoCopy: true},
			{Type: "tmpfs", Target: "/e", SizeBytes: 1 << 20, Exec: true},
		},
		Ports:    []spec.Port{{Target: 80, Protocol: "tcp"}, {HostIP: "::1", Published: 54, Target: 53, Protocol: "udp"}},
		Hostname: "w.example", ExtraHosts: []string{"x=::1"}, Sysctls: map[string]string{"net.core.somaxconn": "9"},
		Ulimits:  map[string]spec.Ulimit{"nofile": {Soft: 1, Hard: 2}, "memlock": {Soft: -1, Hard: -1}},
		ShmBytes: 2 << 20, ReadOnly: true, Groups: []string{"mail", "7"},
		Limits: spec.Limits{MemoryBytes: 64 << 20, CPUs: 0.5, PIDs: 9},
	}
	canonical, err := s.Encode()
	again, storedErr := spec.Stored("c", canonical)
	if err != nil || storedErr != nil {
		t.Fatal(err, storedErr)
	}
	for _, s := range []*spec.Spec{s, again} {
		if differences := cmp.Diff(want, s.Guests[0].Container); differences != "" {
			t.Error(differences)
		}
		var cards []string
		for _, g := range s.Guests {
			for _, card := range g.NICs {
				cards = append(cards, g.Name+":"+card.Network)
			}
		}
		if got := fmt.Sprint(len(s.Networks), cards); got != "3 [web:a web:depends-on db:b db:depends-on near:a]" {
			t.Errorf("the networks and cards are %s", got)
		}
	}
}

func TestContainer_ProblemsOfAService(t *testing.T) {
	for keys, want := range map[string]string{
		`restart: "always:3"`:                            "is not no, always",
		`health: {test: [CMD]}`:                          "names no program",
		`depends_on: [{guest: h}]`:                       "there is no container",
		`depends_on: [{guest: g}]`:                       "circle: g, g",
		`depends_on: [{guest: g, condition: completed}]`: "restart: no",
		`mounts: [{target: /a}]`:                         "either source or content",
		`mounts: [{source: a}]`:                          "target is missing",
		`mounts: [{source: a, target: ""}]`:              "absolute",
		`mounts: [{source: a, target: /a/..}]`:           "needs its own",
		`mounts: [{source: a, target: /a, size: 1}]`:     "has none",
		`mounts: [{source: a, target: /a, mode: 999}]`:   "octal",
		`mounts: [&m {source: a, target: /a}, *m]`:       "already a mount",
		`ports: [{target: 1, host_ip: here}]`:            "not an IP address",
		`extra_hosts: [a=b]`:                             "NAME=ADDRESS",
		`ulimits: {files: 1}`:                            "nofile",
		`ulimits: {core: {soft: -1, hard: 1}}`:           "less than the soft",
		`sysctls: {../a: 1}`:                             "not a name",
		`limits: {cpus: NaN}`:                            "0.01",
	} {
		if _, err := readGuest("container: {image: i, " + keys + "}"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", keys, err, want)
		}
	}
}
