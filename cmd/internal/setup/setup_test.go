package setup

import (
	"context"
	"io/fs"
	"net/netip"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fermata/cmd/internal/config"
	"fermata/imageio/repository"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/mustrun"
)

// madeUp is the network of a machine head.example.org with the address 192.0.2.1, whose name resolves as given.
func madeUp(resolves string, hasRoute bool) network {
	own := netip.MustParseAddr("192.0.2.1")
	return network{
		hostname: func() (string, error) { return "head.example.org", nil },
		lookup: func(_ context.Context, host string) []netip.Addr {
			if host != "head.example.org" {
				return nil
			}
			return []netip.Addr{netip.MustParseAddr(resolves)}
		},
		isLocal: func(ip netip.Addr) bool { return ip == own || ip.IsLoopback() },
		outward: func() (netip.Addr, bool) { return own, hasRoute },
	}
}

func newHead(t *testing.T) head {
	t.Helper()
	top := t.TempDir()
	h := head{dir: filepath.Join(top, "etc"), network: madeUp("192.0.2.1", true)}
	h.repository.Dir = config.Path(filepath.Join(top, "repo"))
	return h
}

func must[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err error, class fault.Class, text string) {
	t.Helper()
	if err == nil || fault.ClassOf(err) != class || !strings.Contains(err.Error(), text) {
		t.Errorf("error %v of class %s, want %q of class %s", err, fault.ClassOf(err), text, class)
	}
}

// contents returns all files below dir.
func contents(t *testing.T, dir string) map[string]string {
	t.Helper()
	found := map[string]string{}
	check(t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			found[strings.TrimPrefix(path, dir+"/")] = string(must(os.ReadFile(path))(t))
		}
		return err
	}))
	return found
}

// agentIn returns the configuration of the agent in dir, after it has loaded the certificate that it names.
func agentIn(t *testing.T, dir string) (a config.Agent) {
	t.Helper()
	check(t, config.Read(filepath.Join(dir, agentYAML), &a))
	id := must(identity.Load(string(a.Certificate), string(a.Key), string(a.CA)))(t)
	if want := (identity.Peer{Role: identity.RoleAgent, Name: a.Name}); id.Peer() != want {
		t.Errorf("certificate of %s, want %s", id.Peer(), want)
	}
	return a
}

func bundleOf(t *testing.T, b bundler, name string) []file {
	t.Helper()
	b.out, b.network = t.TempDir(), madeUp("192.0.2.1", true)
	made := must(b.create(t.Context(), []string{name}))(t).Bundles[0]
	if mode := must(os.Stat(made.File))(t).Mode(); mode != 0o600 {
		t.Errorf("bundle has mode %s", mode)
	}
	return must(readBundle(made.File, nil))(t)
}

func TestInit_ChoosesAnAddressThatOthersCanReach(t *testing.T) {
	shared := newHead(t).repository // creating one takes long
	for _, c := range []struct {
		resolves          string
		hasRoute          bool
		listen, advertise string
		warnings          int
	}{
		{"192.0.2.1", true, "0.0.0.0:7420", "head.example.org:7420", 0},
		{"127.0.1.1", true, "192.0.2.1:7420", "192.0.2.1:7420", 0},
		{"192.0.2.99", true, "192.0.2.1:7420", "192.0.2.1:7420", 0},
		{"127.0.1.1", false, "127.0.0.1:7420", "127.0.0.1:7420", 1},
	} {
		h := newHead(t)
		h.network, h.repository = madeUp(c.resolves, c.hasRoute), shared
		r := must(h.create(t.Context()))(t)
		a := agentIn(t, h.dir)
		if a.Name != "head" || a.Listen != c.listen || a.Advertise != c.advertise || len(r.Warnings) != c.warnings {
			t.Errorf("%+v: %+v, warnings %q", c, a, r.Warnings)
		}
	}
}

func TestInit_KeepsKeysPrivateAndTheRestReadable(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o077))
	h := newHead(t)
	h.encrypt = true
	r := must(h.create(t.Context()))(t)
	want := map[string]fs.FileMode{".": 0o755, identity.CAKeyDir: 0o700}
	for name := range contents(t, h.dir) {
		if want[name] = 0o644; strings.HasSuffix(name, ".key") || name == identity.IssuedFile {
			want[name] = 0o600
		}
		if !slices.Contains(r.Files, name) {
			t.Errorf("%s is not in the output", name)
		}
	}
	for name, mode := range want {
		if got := must(os.Stat(filepath.Join(h.dir, name)))(t).Mode().Perm(); got != mode {
			t.Errorf("%s has mode %s, want %s", name, got, mode)
		}
	}
	key := must(agentIn(t, h.dir).Repository.Key.Load(t.Context()))(t)
	cfg := repository.Config{Dir: string(h.repository.Dir), Key: key}
	if must(repository.Open(t.Context(), cfg))(t).KeyID() == "" {
		t.Error("the repository is not encrypted")
	}
}

func TestInit_GroupCanReadTheOperatorsKeyAlsoAfterARenewal(t *testing.T) {
	mustrun.Need(t, mustrun.Root)
	group := must(user.LookupGroupId(must(user.Lookup("nobody"))(t).Gid))(t)
	h := newHead(t)
	h.group = group.Name
	must(h.create(t.Context()))(t)
	for _, when := range []string{"at first", "after the renewal"} {
		info := must(os.Stat(filepath.Join(h.dir, operatorKey)))(t)
		if gid := strconv.Itoa(int(info.Sys().(*syscall.Stat_t).Gid)); info.Mode() != 0o640 || gid != group.Gid {
			t.Errorf("%s: mode %s, group %s", when, info.Mode(), gid)
		}
		files := must(identity.Renew(h.dir, filepath.Join(h.dir, "operator.crt"), 0))(t)
		must(identity.Load(files.Cert, files.Key, files.CA))(t)
	}
}

func TestInit_ChecksBeforeItWrites(t *testing.T) {
	for text, c := range map[string]struct {
		change func(*head)
		class  fault.Class
	}{
		"does not exist":       {func(h *head) { h.repository.Dir += "/a/b" }, fault.NotFound},
		"without a port":       {func(h *head) { h.address = "head:7410" }, fault.Invalid},
		"cannot connect":       {func(h *head) { h.address = "0.0.0.0" }, fault.Invalid},
		"does not have that":   {func(h *head) { h.address = "192.0.2.7" }, fault.Invalid},
		"cannot resolve":       {func(h *head) { h.address = "haed" }, fault.Invalid},
		"--name":               {func(h *head) { h.name = "a/b" }, fault.Invalid},
		"reserved for roles":   {func(h *head) { h.hosts = []string{"agent.fermata"} }, fault.Invalid},
		"need an external":     {func(h *head) { h.standbys = []string{"head2"} }, fault.Invalid},
		"the port is missing":  {func(h *head) { h.etcd.endpoints = []string{"https://etcd1"} }, fault.Invalid},
		"no such file or dire": {func(h *head) { h.repository.Key.File = config.Path(h.dir + ".key") }, fault.Invalid},
	} {
		h := newHead(t)
		c.change(&h)
		_, err := h.create(t.Context())
		wantError(t, err, c.class, text)
		if left := must(os.ReadDir(filepath.Dir(h.dir)))(t); len(left) > 0 {
			t.Errorf("%s: has written %v", text, left)
		}
	}
}

func TestInit_ReplacesNothing(t *testing.T) {
	h := newHead(t)
	must(h.create(t.Context()))(t)
	before := contents(t, h.dir)
	_, err := h.create(t.Context())
	wantError(t, err, fault.Exists, "ca.crt")
	if diff := cmp.Diff(before, contents(t, h.dir)); diff != "" {
		t.Error(diff)
	}

	r := must(repository.Open(t.Context(), repository.Config{Dir: string(h.repository.Dir)}))(t)
	check(t, r.Own(t.Context(), strings.Repeat("ab", 32), "first"))
	h.dir += "2"
	_, err = h.create(t.Context())
	wantError(t, err, fault.Mismatch, "repo release")
}

func TestInit_RefusesTheListOfAFormerAuthority(t *testing.T) {
	h := newHead(t)
	check(t, (&directory{path: h.dir}).write([]file{{identity.RevocationsFile, []byte("former")}}, false))
	_, err := h.create(t.Context())
	wantError(t, err, fault.Exists, "ca.crl")
}

func TestInit_CompletesARunOfAReleaseWithoutARegister(t *testing.T) {
	h := newHead(t)
	killed := h
	must(killed.complete(t.Context()))(t)
	files := must(killed.plan(t.Context(), must(killed.configuration())(t)))(t)
	check(t, os.Remove(filepath.Join(h.dir, planDir, identity.IssuedFile)))
	check(t, (&directory{path: h.dir}).write(files[:2], false))
	r := must(h.create(t.Context()))(t)
	agentIn(t, h.dir)
	if got := contents(t, h.dir); len(got) != len(headFiles)-1 || len(r.Files) != len(got) {
		t.Errorf("%d files, and the output names %q", len(got), r.Files)
	}
}

func TestInit_CompletesARunThatWasKilledAtAnyFile(t *testing.T) {
	shared := newHead(t).repository // creating one takes long
	for written := range len(headFiles) + 1 {
		h, want := newHead(t), len(headFiles)
		if written == 0 {
			h.encrypt, want = true, want+1
		} else {
			h.repository = shared
		}
		killed := h
		must(killed.complete(t.Context()))(t)
		d := must(lockDirectory(h.dir, ""))(t)
		if written <= 1 {
			check(t, killed.createRepository(t.Context(), d))
		}
		files := must(killed.plan(t.Context(), must(killed.configuration())(t)))(t)
		check(t, d.write(files[:written], false))
		_, err := h.create(t.Context())
		wantError(t, err, fault.Busy, "another fermata init")
		check(t, d.Close())

		if other := h; written > 0 {
			other.name = "other"
			_, err := other.create(t.Context())
			wantError(t, err, fault.Exists, "other arguments")
			other.name, other.hosts = h.name, []string{"page.example.org"}
			_, err = other.create(t.Context())
			wantError(t, err, fault.Exists, "other arguments")
		}
		must(h.create(t.Context()))(t)
		agentIn(t, h.dir)
		must(identity.Renew(h.dir, filepath.Join(h.dir, "agent.crt"), 0))(t)
		if got := contents(t, h.dir); len(got) != want {
			t.Errorf("killed after %d files: %d files in the end", written, len(got))
		}
	}
}

func TestJoin_GivesTheNodeItsOwnCertificateAndTheSharedSettings(t *testing.T) {
	h := newHead(t)
	h.encrypt = true
	must(h.create(t.Context()))(t)
	edited := "\ufeff" + contents(t, h.dir)[agentYAML] + "fabric_plaintext:\u00a0true\r\nmemory_mib: 100\r\n"
	check(t, os.WriteFile(filepath.Join(h.dir, agentYAML), []byte(edited), 0o644))
	files := bundleOf(t, bundler{dir: h.dir, address: "n7"}, "007") // YAML would read this name as a number
	j := joiner{dir: filepath.Join(t.TempDir(), "a #dir: x"), network: h.network}
	must(j.join(files[:len(files)-1]))(t)
	must(j.join(files))(t)

	a := agentIn(t, j.dir)
	if a.Name != "007" || !a.FabricPlaintext || a.MemoryMiB != 0 || a.Coordinators[0] != "head.example.org:7410" {
		t.Errorf("%+v", a)
	}
	must(a.Repository.Key.Load(t.Context()))(t)
	ofHead := contents(t, h.dir)
	for name, data := range contents(t, j.dir) {
		for _, secret := range []string{authorityKey, operatorKey, "coordinator.key", "agent.key"} {
			if data == ofHead[secret] {
				t.Errorf("%s is the head's %s", name, secret)
			}
		}
	}
}

func TestJoin_ReplacesCertificatesOnlyWithRenew(t *testing.T) {
	h, foreign := newHead(t), newHead(t)
	must(h.create(t.Context()))(t)
	must(foreign.create(t.Context()))(t)
	j := joiner{dir: t.TempDir(), network: h.network}
	must(j.join(bundleOf(t, bundler{dir: h.dir}, "n2")))(t)
	before := contents(t, j.dir)
	next := bundleOf(t, bundler{dir: h.dir, address: "192.0.2.2"}, "n2")
	_, err := j.join(next)
	wantError(t, err, fault.Exists, "--renew")
	j.renew = true
	_, err = j.join(bundleOf(t, bundler{dir: h.dir}, "n3"))
	wantError(t, err, fault.Mismatch, "agent n3")
	_, err = j.join(bundleOf(t, bundler{dir: foreign.dir}, "n2"))
	wantError(t, err, fault.Mismatch, "another authority")
	if diff := cmp.Diff(before, contents(t, j.dir)); diff != "" {
		t.Fatal(diff)
	}

	must(j.join(next))(t)
	agentIn(t, j.dir)
	if after := contents(t, j.dir); after["agent.crt"] == before["agent.crt"] || after[agentYAML] != before[agentYAML] {
		t.Error("want a new certificate and the old configuration")
	}
}

func TestJoin_RefusesWhatIsNoBundle(t *testing.T) {
	h := newHead(t)
	must(h.create(t.Context()))(t)
	good := bundleOf(t, bundler{dir: h.dir}, "n2")
	with := func(f file) string { return string(must(pack(append(slices.Clone(good), f)))(t)) }
	for text, data := range map[string]string{
		`contains "../agent.yaml"`: with(file{"../agent.yaml", []byte("x")}),
		`contains "ca.key"`:        with(file{"ca.key", []byte("x")}),
		"twice":                    with(good[0]),
		"lacks ca.crt":             "",
		"unexpected EOF":           with(good[0])[:700],
		"larger than":              strings.Repeat("x", maxBundleBytes+1),
	} {
		_, err := readBundle("-", strings.NewReader(data))
		wantError(t, err, fault.Invalid, text)
	}
}

func TestBundle_ChecksAllNodesFirst(t *testing.T) {
	h := newHead(t)
	must(h.create(t.Context()))(t)
	b := bundler{dir: h.dir, out: t.TempDir(), network: h.network}
	for text, names := range map[string][]string{
		"twice": {"n2", "n2"}, "the head node": {"n2", "head"}, "want 1 to 63": {"n2", "../n3"},
		"loopback": {"n2", "localhost"},
	} {
		_, err := b.create(t.Context(), names)
		wantError(t, err, fault.Invalid, text)
	}
	if left := contents(t, b.out); len(left) > 0 {
		t.Errorf("%d files were written", len(left))
	}
	if d := must(b.create(t.Context(), []string{"n[2-3]"}))(t); len(d.Bundles) != 2 || len(d.Warnings) != 2 {
		t.Errorf("%+v, want two bundles, and warnings of the unknown names", d)
	}
	_, err := b.create(t.Context(), []string{"n3"})
	wantError(t, err, fault.Exists, "n3.tar")
	b.standby = true
	_, err = b.create(t.Context(), []string{"head2"})
	wantError(t, err, fault.Invalid, "embedded etcd")
}

func TestBundle_ForAStandbyCoordinator(t *testing.T) {
	h := newHead(t)
	h.etcd = etcd{endpoints: []string{"https://etcd1:2379"}, user: "fermata"}
	h.etcd.passwordFile, h.standbys = filepath.Join(t.TempDir(), "p"), []string{"head2"}
	check(t, os.WriteFile(h.etcd.passwordFile, []byte("secret\n"), 0o600))
	must(h.create(t.Context()))(t)
	j := joiner{dir: t.TempDir(), network: h.network}
	must(j.join(bundleOf(t, bundler{dir: h.dir, standby: true}, "head2")))(t)

	var c config.Coordinator
	check(t, config.Read(filepath.Join(j.dir, coordinatorYAML), &c))
	id := must(identity.Load(string(c.Certificate), string(c.Key), string(c.CA)))(t)
	if id.Peer().String() != "coordinator head2" || c.Advertise != "head2:7410" {
		t.Errorf("%s at %s", id.Peer(), c.Advertise)
	}
	if at := string(c.Etcd.PasswordFile); filepath.Dir(at) != j.dir || string(must(os.ReadFile(at))(t)) != "secret\n" {
		t.Errorf("password in %s", c.Etcd.PasswordFile)
	}
	for _, dir := range []string{h.dir, j.dir} {
		if got := agentIn(t, dir).Coordinators; !slices.Equal(got, []string{"head.example.org:7410", "head2:7410"}) {
			t.Errorf("coordinators %q", got)
		}
	}
}

func TestSettings_AnEditLeavesAliasesTheirValues(t *testing.T) {
	s := must(parseSettings(file{agentYAML, []byte("# Ours.\n\nname: &n head\ntier: {failure_group: *n} # why\n" +
		"<<: {memory_mib: 64G}\n")}))(t)
	s.set("name", "n2", "")
	s.remove("memory_mib")
	const want = "# Ours.\n\nname: n2\ntier: {failure_group: head} # why\n"
	if got := string(must(s.file(agentYAML))(t).data); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
