package container_test

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/cobra"
	"golang.org/x/crypto/bcrypt"
	"golang.org/x/sys/unix"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/container/command"
	"fermata/cmd/internal/container/imagetest"
	"fermata/cmd/internal/verb"
	"fermata/internal/machinetest"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

var must = imagetest.Must

func run(t *testing.T, program string, args ...string) {
	t.Helper()
	if said, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s %q: %v\n%s", program, args, err, said)
	}
}

func containerCommand(op *verb.Operator) *cobra.Command { return command.Container(op, noRepository{}) }

// noRepository is enough for "container pull".
type noRepository struct{ command.Repository }

func (noRepository) AddFlags(*cobra.Command) {}

// pull returns the path of an image's file system in a new cache.
func pull(t *testing.T, source string) (string, error) {
	var stdout, stderr bytes.Buffer
	root := &cobra.Command{Use: app.Name, SilenceErrors: true, SilenceUsage: true}
	root.AddCommand(containerCommand(&verb.Operator{Env: &app.Env{Stdout: &stdout, Stderr: &stderr, Getenv: os.Getenv}}))
	root.SetArgs([]string{"container", "pull", source, "--cache", t.TempDir(), "-o", "json"})
	if err := root.ExecuteContext(t.Context()); err != nil {
		return "", err
	}
	var pulled struct{ Path string }
	err := json.Unmarshal(stdout.Bytes(), &pulled)
	return pulled.Path, err
}

// layers has each type of file, with owners, modes, times and attributes, and each way to replace or remove one.
func layers() [][]imagetest.Entry {
	base := imagetest.Layer("./ etc/ etc/a=1 etc/b=1 usr/ usr/lib/ usr/lib/a=1 lib->usr/lib gone/ gone/a=1 opaque/ " +
		"opaque/a=1 opaque/d/ opaque/d/a=1 linked=1 usr/second=>linked usr/third=>linked swap/ swap/a=1 many/")
	random := rand.New(rand.NewPCG(1, 1))
	for i := range 600 {
		e := imagetest.Layer(fmt.Sprintf("many/%s%d", strings.Repeat("n", random.IntN(60)), i))[0]
		if e.Content = strings.Repeat(fmt.Sprint(i), random.IntN(4000)); i%7 == 6 {
			e.Typeflag, e.Linkname, e.Content = tar.TypeLink, base[len(base)-1-random.IntN(i)].Name, ""
		}
		base = append(base, e)
	}
	base = append(base, imagetest.Layer("more/ more/0/ more/1/ more/2/ more/3/")...)
	for i := range 10_600 { // with these, the inodes are written in two pieces
		base = append(base, imagetest.Layer(fmt.Sprintf("more/%d/%d=>etc/b", i/3500, i))[0])
	}
	const capability = "\x01\x00\x00\x02\x00\x20\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00" // cap_net_raw
	attributes := map[string]string{"SCHILY.xattr.user.note": "a\x00b", "SCHILY.xattr.security.capability": capability}
	const acl = "\x02\x00\x00\x00" + "\x01\x00\x06\x00\xff\xff\xff\xff" + "\x02\x00\x06\x00\x07\x00\x00\x00" + // u:7:rw
		"\x04\x00\x00\x00\xff\xff\xff\xff" + "\x10\x00\x06\x00\xff\xff\xff\xff" + "\x20\x00\x00\x00\xff\xff\xff\xff"
	for _, h := range []tar.Header{
		{Name: "shared", Mode: 0o660, PAXRecords: map[string]string{"SCHILY.xattr.system.posix_acl_access": acl}},
		{Name: "ping", Mode: 0o4755, PAXRecords: attributes},
		{Name: "tmp/", Typeflag: tar.TypeDir, Mode: 0o1777, PAXRecords: map[string]string{"SCHILY.xattr.user.dir": "x"}},
		{Name: "tmp/ping", Typeflag: tar.TypeLink, Linkname: "ping"},
		{Name: "owned", Mode: 0o2640, Uid: 100_000, Gid: 70_000},
		{Name: "pipe", Typeflag: tar.TypeFifo, Mode: 0o600},
		{Name: "char", Typeflag: tar.TypeChar, Mode: 0o666, Devmajor: 1, Devminor: 3},
		{Name: "block", Typeflag: tar.TypeBlock, Mode: 0o660, Devmajor: 259, Devminor: 70_000},
		{Name: "long", Typeflag: tar.TypeSymlink, Linkname: strings.Repeat("far/", 1000), Uid: 7},
		{Name: "caf\xe9 \n", Mode: 0o400},
	} {
		h.ModTime = time.Unix(1.5e9, 123_456_789)
		base = append(base, imagetest.Entry{Header: h})
	}
	second := imagetest.Layer("etc/ etc/.wh.a etc/c=2 .wh.gone opaque/ opaque/.wh..wh..opq opaque/d/ opaque/d/b=2 " +
		"lib/b=2 .wh.linked fourth=>usr/second swap=2")
	second[0].Mode, second[0].Uid = 0o750, 5
	return [][]imagetest.Entry{base, second, imagetest.Layer("usr/third=3 swap/ swap/b=3 etc/b->c")}
}

// serveRegistry starts Debian's registry for the user alice with the password secret, and returns its address.
func serveRegistry(t *testing.T) string {
	dir, address := t.TempDir(), machinetest.Address(t)
	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost)
	config := fmt.Sprintf("{version: 0.1, storage: {filesystem: {rootdirectory: %[1]s/data}}, http: {addr: '%[2]s'}, "+
		"auth: {htpasswd: {realm: test, path: %[1]s/users}}}", dir, address)
	must(t, errors.Join(err, os.WriteFile(dir+"/users", append([]byte("alice:"), hash...), 0o600),
		os.WriteFile(dir+"/config", []byte(config), 0o600)))
	server := exec.CommandContext(t.Context(), "docker-registry", "serve", dir+"/config")
	must(t, server.Start())
	t.Cleanup(func() { _ = server.Wait() }) // the end of the test has killed it
	waittest.Until(t, time.Minute, "the registry listens", func() bool {
		conn, err := net.Dial("tcp", address)
		return err == nil && conn.Close() == nil
	})
	return address
}

// Linux mounts what was pulled from a real registry, and finds there what umoci unpacks. So does a guest.
func TestPull_AgreesWithUmoci(t *testing.T) {
	mustrun.Need(t, mustrun.Containers, mustrun.Loop)
	l, dir, registry := imagetest.NewLayout(t), t.TempDir(), serveRegistry(t)
	for _, name := range []string{"HOME", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR", "DOCKER_CONFIG", "APPTAINER_CONFIGDIR"} {
		t.Setenv(name, dir)
	}
	l.Add("v1", layers()...)
	remote, local := "docker://"+registry+"/solver:v1", "oci:"+l.Dir+":v1"
	skopeo := func(args ...string) { run(t, "skopeo", append([]string{"--insecure-policy"}, args...)...) }
	skopeo("copy", "--dest-tls-verify=false", "--dest-creds", "alice:secret", local, remote)
	if _, err := pull(t, remote); fault.ClassOf(err) != fault.Denied {
		t.Errorf("without credentials: %v", err)
	}
	var want []byte
	for _, file := range []string{"config.json", "docker-config.json", "containers/auth.json"} {
		file = filepath.Join(dir, file)
		skopeo("login", "--tls-verify=false", "--authfile", file, "-u", "alice", "-p", "secret", registry)
		path, err := pull(t, remote)
		must(t, err)
		if _, err := pull(t, remote+"0"); fault.ClassOf(err) != fault.NotFound {
			t.Errorf("a wrong tag: %v", err)
		}
		want, err = os.ReadFile(path)
		must(t, errors.Join(err, os.Remove(file)))
	}

	saved := "docker-archive:" + dir + "/saved.tar:solver:v1"
	skopeo("copy", local, saved)
	skopeo("copy", local, "oci-archive:"+dir+"/oci.tar")
	var path string
	for _, source := range []string{dir + "/saved.tar", saved, dir + "/oci.tar"} {
		var err error
		path, err = pull(t, source)
		must(t, err)
		if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s gives other bytes than the registry; %v", source, err)
		}
	}

	program, unpacked := compareWithUmoci(t, l.Dir+":v1", path, 600)
	t.Run("in a guest", func(t *testing.T) {
		skopeo("login", "--tls-verify=false", "--authfile", dir+"/config.json", "-u", "alice", "-p", "secret", registry)
		compareWithGuest(t, remote, program, unpacked)
	})
}

// compareWithUmoci wants the same tree in a file system as umoci makes of an image, with at least so many files. It
// returns the program that describes trees, and its description of umoci's.
func compareWithUmoci(t *testing.T, image, path string, atLeast int) (program string, unpacked map[string]string) {
	dir, mounted := t.TempDir(), t.TempDir()
	run(t, "mount", "-t", "erofs", "-o", "loop,ro", path, mounted)
	t.Cleanup(func() { must(t, unix.Unmount(mounted, 0)) })
	run(t, "umoci", "unpack", "--image", image, dir+"/bundle")
	program = build(t, "fermata/cmd/internal/container/imagetest/describe", dir)
	unpacked = describe(t, program, dir+"/bundle/rootfs")
	if differences := cmp.Diff(unpacked, describe(t, program, mounted)); differences != "" || len(unpacked) < atLeast {
		t.Errorf("-umoci +Fermata, of %d files:\n%.3000s", len(unpacked), differences)
	}
	return program, unpacked
}
