package house

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// setOfClasses matches a list of classes of errors, or a line with two that may pass, or with three of any kind.
const (
	mayPass      = `(Unavailable|Unknown|Stale|Deadline|Aborted|Busy)\b`
	anyClass     = `(` + mayPass + `|(Invalid|NotFound|Exists|NoSpace|Mismatch|Corrupt|Denied|Internal)\b)`
	setOfClasses = `fault\.(Class\{|` + mayPass + `.*fault\.` + mayPass + `|` +
		anyClass + `(.*fault\.` + anyClass + `){2})`
)

// saidOnce lists what has one implementation: the files below a folder that may match a pattern, each with its reason.
var saidOnce = []struct {
	below, pattern, instead string
	allowed                 map[string]string
}{
	{"nodeagent/", `Setsid|signal\.Ignore|hclog\.New\(`, "nodeagent/internal/helperproc", map[string]string{
		"nodeagent/internal/helperproc/helperproc.go": "is the implementation",
	}},
	{"nodeagent/member/", `errgroup\.WithContext`, "nodeagent/internal/crew", nil},
	{"nodeagent/lifecycle/", `errgroup\.WithContext`, "nodeagent/internal/crew", nil},
	{"cmd/", setOfClasses, "a row of cmd/internal/retryable", map[string]string{
		"cmd/internal/retryable/retryable.go":  "is the table",
		"cmd/internal/private/ledger/store.go": "keeps a coordinator from repeating a write",
		"cmd/internal/results/report.go":       "chooses the class of its own error",
		"cmd/internal/bench/trial.go":          "tells a refused mode from a failed measurement",
	}},
	{"cmd/", `\.Console\(\w+`, "remote.ReadConsole", map[string]string{
		"cmd/internal/remote/console.go": "is the implementation",
	}},
	{"cmd/", `client\.Result\(|GetResult\(\) [!=]= nil`, "remote.Operation.Await", map[string]string{
		"cmd/internal/remote/operation.go": "is the implementation",
	}},
	{"", `"/proc/([^"]*/)?mount(s|info)"|/etc/mtab`, "github.com/moby/sys/mountinfo", map[string]string{
		"vmm/qemu/blockdev/storage.go":               "gives the table of another process to the library",
		"cmd/internal/container/pid1/conventions.go": "makes the link for other programs",
		"experiments/runtimes/differences.go":        "names a fact that the probe prints",
	}},
	{"", `\b(os|unix|syscall)\.Rename`, "internal/atomicfile", map[string]string{
		"internal/atomicfile/atomicfile.go":              "is the implementation",
		"imageio/vfs/os.go":                              "serves the commits of the repository",
		"nodeagent/tier/held.go":                         "renames within an open directory",
		"nodeagent/basecache/basecache.go":               "renames a directory",
		"cmd/internal/container/cache/cache.go":          "renames a directory",
		"cmd/internal/container/cache/boot.go":           "renames a symbolic link",
		"cmd/internal/container/cache/refill.go":         "moves the output of a conversion",
		"cmd/internal/container/pid1/mounts/store.go":    "renames a directory",
		"cmd/internal/share/peer/names.go":               "carries out the rename of another guest",
		"cmd/internal/setup/head.go":                     "renames a directory",
		"cmd/internal/private/site.go":                   "renames a directory",
		"cmd/internal/access/tree.go":                    "is the local end of a copy over SFTP",
		"cmd/internal/doctor/scratch.go":                 "keeps the file open and locked",
		"cmd/internal/repo/writewhole.go":                "keeps the file open and locked",
		"experiments/guests/cloud.go":                    "moves the output of another program",
		"experiments/guests/debian.go":                   "moves the output of another program",
		"experiments/guests/quick/quick.go":              "moves the output of another program",
		"experiments/internal/release/release.go":        "moves the output of another program",
		"experiments/walk/internal/sources/sources.go":   "renames a directory",
		"experiments/walk/internal/walker/failpoints.go": "renames a symbolic link",
		"experiments/walk/internal/walker/files.go":      "moves a base image away",
		"internal/counters/on.go":                        "writes too often to wait for the disk",
	}},
}

func TestCode_SaysItOnce(t *testing.T) {
	for _, rule := range saidOnce {
		pattern := regexp.MustCompile(rule.pattern)
		for _, name := range files(t) {
			if !strings.HasPrefix(name, rule.below) || filepath.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go") {
				continue
			}
			code, err := os.ReadFile(filepath.Join(root(t), name))
			if err != nil {
				t.Fatal(err)
			}
			switch found, reason := pattern.Find(code), rule.allowed[name]; {
			case found != nil && reason == "":
				t.Errorf("%s contains %s\n\twhy: a second implementation misses the corrections of the first"+
					"\n\tinstead: use %s, or give the reason in saidOnce", name, found, rule.instead)
			case found == nil && reason != "":
				t.Errorf("%s needs no exception\n\tinstead: remove it from saidOnce", name)
			}
		}
	}
}
