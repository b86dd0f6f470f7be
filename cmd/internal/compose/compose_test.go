package compose

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"fermata/coordinator/spec"
	"fermata/protocol/fault"
)

type files = map[string]string

// readIn reads compose.yaml among files in a new working directory, whose name is My_Shop.
func readIn(t *testing.T, all files, flags Flags, environ ...string) (*Project, error) {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "My_Shop")
	for name, text := range all {
		name = filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	t.Chdir(dir)
	return Read(t.Context(), Options{Files: []string{"compose.yaml"}, Flags: flags, Environ: environ})
}

func mustRead(t *testing.T, all files, flags Flags, environ ...string) *Project {
	t.Helper()
	p, err := readIn(t, all, flags, environ...)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func same[T any](t *testing.T, got, want T) {
	t.Helper()
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("-want +got:\n%s", d)
	}
}

func TestIs(t *testing.T) {
	for text, want := range map[string]bool{
		"\ufeffversion: '3'\r\nservices:\r\n  a: {}\r\n": true, `{"services": {}}`: true, "include: [a]": true,
		"services:\n\ta: [": true, "name: a\n---\nservices: {}": true, "db: {image: a}": true, "service: {}": true,
		"name: a\nguests: []": false, "spec: a\nservices: []": false, "spec:\n  services: {}": false, "": false,
	} {
		if Is([]byte(text)) != want {
			t.Errorf("%q: want %t", text, want)
		}
	}
}

func TestRead_Service(t *testing.T) {
	p := mustRead(t, files{"conf/a": "", "key": "", "compose.yaml": `
services:
  app:
    image: oci:layout:v1
    entrypoint: sh -c
    command: ['echo $$PATH "a b"']
    environment: {PATH: "$$PATH:/x", discovery.type: single, UNSET: null}
    user: "1:2"
    group_add: [7]
    working_dir: /w
    hostname: app.example
    stop_signal: SIGINT
    stop_grace_period: 1m
    read_only: true
    healthcheck: {test: "true", interval: 2s, retries: 4}
    depends_on: {db: {condition: service_healthy}, tool: {condition: service_started, required: false}}
    ports: ["127.0.0.1:8080:80", 53/udp]
    extra_hosts: ["x:10.0.0.1"]
    ulimits: {nofile: {soft: 1, hard: 2}, memlock: -1}
    sysctls: [net.core.somaxconn=9]
    volumes: [./conf:/conf:ro, data:/data, /anonymous]
    tmpfs: "/t:size=1m,mode=700,exec"
    secrets: [key, pin]
    configs: [{source: inline, uid: "5", mode: 0440}]
    deploy:
      restart_policy: {condition: on-failure, max_attempts: 3}
      resources: {limits: {memory: 1g, cpus: "1.1", pids: 50}}
  db: {image: redis, scale: 2, ports: ["7000-7001:6379"], entrypoint: [], tty: true}
  tool: {image: x, profiles: [debug], network_mode: host}
volumes: {data: {}, unused: {external: true}}
secrets: {key: {file: key}, pin: {environment: PIN}}
configs: {inline: {content: "a\n"}}
`}, Flags{Memory: []string{"db=256MiB"}}, "PIN=1")
	dir, app, db := p.model.WorkingDir, p.Spec.Guests[0], p.Spec.Guests[2]
	same(t, p.Notices, nil)
	same(t, app.Container, &spec.Container{
		Service: "app", Image: "oci:" + dir + "/layout:v1", Command: []string{"sh", "-c"}, Args: []string{`echo $PATH "a b"`},
		Env: []string{"PATH=$PATH:/x", "UNSET", "discovery.type=single"}, User: "1:2", Groups: []string{"7"}, Dir: "/w",
		Hostname: "app.example", StopSignal: "SIGINT", StopTimeout: time.Minute, ReadOnly: true, NoTerminal: true,
		DiskBytes: 32 << 30, ShmBytes: 64 << 20, Restart: "on-failure:3", ExtraHosts: []string{"x=10.0.0.1"},
		Health:    spec.Health{Test: []string{"CMD-SHELL", "true"}, Interval: 2 * time.Second, Retries: 4},
		DependsOn: []spec.Dependency{{Guest: "db-1", Condition: spec.Healthy}, {Guest: "db-2", Condition: spec.Healthy}},
		Ports: []spec.Port{
			{HostIP: "127.0.0.1", Published: 8080, Target: 80, Protocol: "tcp"}, {Target: 53, Protocol: "udp"},
		},
		Ulimits: map[string]spec.Ulimit{"nofile": {Soft: 1, Hard: 2}, "memlock": {Soft: -1, Hard: -1}},
		Sysctls: map[string]string{"net.core.somaxconn": "9"}, Limits: spec.Limits{MemoryBytes: 1 << 30, CPUs: 1.1, PIDs: 50},
		Mounts: []spec.Mount{
			{Type: "bind", Source: dir + "/conf", Target: "/conf", ReadOnly: true},
			{Type: "volume", Source: "my_shop_data", Target: "/data"},
			{Type: "volume", Target: "/anonymous"},
			{Type: "tmpfs", Target: "/t", SizeBytes: 1 << 20, Mode: new(uint32(0o700)), Exec: true},
			{Type: "bind", Content: "a\n", Target: "/inline", Mode: new(uint32(0o440)), UID: new(uint32(5)), GID: new(uint32)},
			{Type: "bind", Source: dir + "/key", Target: "/run/secrets/key", ReadOnly: true},
			{
				Type: "bind", Content: "1", Target: "/run/secrets/pin",
				Mode: new(uint32(0o444)), UID: new(uint32), GID: new(uint32),
			},
		},
	})
	same(t, db.Container, &spec.Container{
		Service: "db", Image: "docker://redis", NoEntrypoint: true, Restart: "no", DiskBytes: 32 << 30, ShmBytes: 64 << 20,
		Ports: []spec.Port{{Published: 7001, Target: 6379, Protocol: "tcp"}},
	})
	same(t, fmt.Sprint(app.MemoryBytes>>20, app.VCPUs, db.MemoryBytes>>20, db.VCPUs, db.OpenCPU), "1216 2 256 1 true")
	same(t, p.HideSecrets(), true)
	same(t, app.Container.Mounts[4].Content+app.Container.Mounts[6].Content, "a\n(hidden)")
}

func TestRead_NamesAndNetworks(t *testing.T) {
	p := mustRead(t, files{"compose.yaml": `
services:
  My_DB: {image: a, container_name: cn, hostname: h, networks: {back: {ipv4_address: 172.18.0.2, aliases: [sql]}}}
  my-db: {image: a, links: ["My_DB:old"], networks: {back: {}, default: {priority: 1}}}
  none: {image: a, network_mode: none}
  proxy: {image: a, pid: host}
networks:
  back: {name: b, internal: true, ipam: {config: [{subnet: 172.18.0.0/24}]}}
  default: {name: d, driver_opts: {com.docker.network.driver.mtu: 1400}}
`}, Flags{Scale: []string{"proxy=0"}})
	got := []string{p.Spec.Name}
	for _, n := range p.Spec.Networks {
		got = append(got, fmt.Sprintf("%s %d %s %t", n.Name, n.MTU, n.Gateway.Subnet, n.Gateway.NATIfOffered))
	}
	for _, g := range p.Spec.Gateways(func(string) bool { return true }) {
		for _, h := range g.GetHosts() {
			got = append(got, fmt.Sprint(h.GetGuest(), " ", h.GetAddress(), " ", h.GetAliases()))
		}
	}
	same(t, got, []string{
		"my-shop", "back 1500 172.18.0.0/24 false", "default 1400 172.19.0.0/16 true", "only-none 1500 172.20.0.0/16 false",
		"my-db-2 172.18.0.2 [my_shop-My_DB-1 cn h My_DB my_shop-My_DB-1.b cn.b h.b My_DB.b old sql]",
		"my-db 172.18.0.3 [my_shop-my-db-1 my-db my_shop-my-db-1.b my-db.b]",
		"my-db 172.19.0.10 [my_shop-my-db-1 my-db my_shop-my-db-1.d my-db.d]",
		"none 172.20.0.10 [my_shop-none-1 none]",
	})
}

func TestRead_VariablesAsEditorsSaveThem(t *testing.T) {
	for name, save := range map[string]func(string) string{
		"plain":    strings.Clone,
		"notepad":  func(s string) string { return "\ufeff" + strings.ReplaceAll(s, "\n", "\r\n") },
		"unended":  strings.TrimSpace,
		"in utf16": func(s string) string { return "\xfe\xff" + strings.Join(strings.Split(" "+s, ""), "\x00")[1:] },
	} {
		t.Run(name, func(t *testing.T) {
			p := mustRead(t, files{
				".env":       save("A=file\nB=file\nCOMPOSE_PROFILES=x, y\n"),
				"sub/a.env":  save("export C=\"two\nlines\" # why\nD=${A}\nE=loses\nB\n"),
				"sub/raw":    save("F='$A'\n"),
				"sub/b.yaml": save("services:\n  b:\n    env_file: [a.env, {path: raw, format: raw}]\n"),
				"compose.yaml": save(`version: "3"
services:
  a:
    image: a
    profiles: [x, y]
    extends: {file: sub/b.yaml, service: b}
    env_file: [{path: missing, required: false}]
    environment: [A, "E=${NONE:-usual}$UNSET"]
`)}, Flags{}, "B=shell")
			same(t, p.Spec.Guests[0].Container.Env,
				[]string{"A=file", "B=shell", "C=two\nlines", "D=file", "E=usual", "F='$A'"})
			same(t, p.Notices, []string{"warning: compose.yaml:8: the variable UNSET is not set, so it is empty"})
		})
	}
}

// wantMarked wants one message for each line that has "#!", and in that the text which follows.
func wantMarked(t *testing.T, all files, got []string) {
	t.Helper()
	for name, text := range all {
		for n, line := range strings.Split(text, "\n") {
			_, want, marked := strings.Cut(line, "#! ")
			i := slices.IndexFunc(got, func(s string) bool {
				return strings.Contains(s, fmt.Sprintf("%s:%d: ", name, n+1)) && strings.Contains(s, want)
			})
			if marked && i < 0 {
				t.Errorf("%s:%d: want %s", name, n+1, want)
			} else if marked {
				got = slices.Delete(got, i, i+1)
			}
		}
	}
	same(t, strings.Join(got, "\n"), "")
}

func TestRead_RefusesAllAtOnce(t *testing.T) {
	all := files{
		"compose.yaml": `include: [sub/more.yaml]
x-common: &common
  image: a
  pid: host #! services.a.pid: cannot work
services:
  a:
    <<: *common
    devices: [/dev/kvm]
    platform: linux/amd64
    enviroment: [] #! did you mean environment
    working_dir: here #! services.a.working_dir: want an absolute path
    volumes:
      - shared:/data
      - /var/run/absent.sock:/sock #! is a socket
      - /proc:/host/proc/ #! running host
      - ./sub:/sys/x #! needs its own
      - other:/x #! not declared
    ports: ["80:80"]
    env_file: [bad.env, open.env]
  b:
    extends: {file: sub/base.yaml, service: base}
    ports:
      - 81:81
      - 80:8080 #! a has port 80
      - 2222:22 #! logins
    volumes: [shared:/data:ro] #! a has my_shop_shared, too
    depends_on:
      - a
      - nobody #! no such service
    networks:
      lost: #! not declared
      default:
        ipv4_address: 10.9.9.9 #! is not in
    ulimits:
      files: 3 #! is not one of
  c: #! neither image nor build
    scale: 2
    ports: ["90:90"] #! c-1 has port 90
    expose: [22] #! logins
    volumes: [./kept:/kept] #! c-1 has
    env_file: none #! no such file
    secrets: [s]
  e: {image: $IMAGE} #! $IMAGE is empty
volumes: {shared: {}}
secrets:
  s: {external: true} #! secrets.s.external
`,
		"kept/.gitkeep": "",
		"open.env":      "A='secret #! a quote is not closed\nB=1\n",
		"bad.env":       "A=1\nB C=2 #! space\n",
		"sub/base.yaml": `services:
  base: {extends: root}
  root:
    image: a
    gpus: all #! services.b.gpus
`,
		"sub/more.yaml": "services:\n  d: {image: a}\n---\nservices:\n  d:\n    network_mode: host #! d.network_mode",
		"last.yaml":     "services:\n  a:\n    devices: !reset []\n    platform: linux/arm64 #! services.a.platform",
	}
	_, err := readIn(t, all, Flags{Overrides: []string{"last.yaml"}})
	same(t, fault.ClassOf(err), fault.Invalid)
	wantMarked(t, all, strings.Split(fmt.Sprint(err), "\n"))
}

func TestRead_FindsTheLinesOfTheLibrary(t *testing.T) {
	for _, rest := range []string{
		"user: ${U:?why} #! why\n    hostname: ${H?} #! variable H", "image: b #! already defined", "user: a: b #! not YAML",
		"healthcheck: {interval: 3} #! needs a unit",
		"ports: 80 #! must be", "ports: ['x:80'] #! invalid", "user: ${ #! interpolation", "mem_limit: much #! much",
		"extends: {file: lost.yaml, service: a} #! no such file", "restart: often #! often", "pull_policy: maybe #! maybe",
		"volumes: ['/a:/b:ro:z'] #! colons", "healthcheck: {test: [curl]} #! CMD", "extends: nobody #! not found",
	} {
		all := files{"compose.yaml": "services:\n  a:\n    image: a\n    " + rest}
		_, err := readIn(t, all, Flags{})
		wantMarked(t, all, strings.Split(fmt.Sprint(err), "\n"))
	}
}

func TestRead_WarnsOfWhatHasNoEffect(t *testing.T) {
	all := files{"conf/a": "", "compose.override.yaml": "", "compose.yaml": `services: #! --override
  a:
    image: a
    cap_drop: [ALL] #! no effect
    security_opt: [seccomp:unconfined]
    dns: 192.0.2.1 #! no effect
    extra_hosts: ["host.docker.internal:host-gateway"] #! this machine
    volumes: [./conf:/conf]
  b:
    image: a
    volumes:
      - ./conf:/conf #! a has another copy
      - ./data:/data #! empty directory
`}
	wantMarked(t, all, mustRead(t, all, Flags{}).Notices)
}

func TestRead_RefusesFlags(t *testing.T) {
	for _, f := range []Flags{
		{Memory: []string{"b=1GiB"}}, {Memory: []string{"512"}}, {Scale: []string{"2"}}, {VCPUs: []string{"0"}}, {CPU: "a b"},
	} {
		_, err := readIn(t, files{"compose.yaml": "services: {a: {image: a}}"}, f)
		if fault.ClassOf(err) != fault.Invalid || f.Given() == "" || !strings.HasPrefix(err.Error(), f.Given()) {
			t.Errorf("%+v: %v", f, err)
		}
	}
}

func TestProvide_WithoutDockerOrPodman(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	for keys, want := range map[string]string{
		"image: redis": "docker://redis", "image: redis, pull_policy: never": "pull_policy is never",
		"build: .": "needs Docker or Podman", "build: ., image: a/b, pull_policy: always": "docker://a/b",
		"image: 'docker-archive:/a.tar'": "docker-archive:/a.tar",
	} {
		p := mustRead(t, files{"compose.yaml": "services: {a: {" + keys + "}}"}, Flags{})
		err := p.Provide(t.Context(), t.Output())
		got := p.Spec.Guests[0].Container.Image
		if err == nil && got != want || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %s, %v; want %s", keys, got, err, want)
		}
	}
}
