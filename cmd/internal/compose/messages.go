package compose

import (
	"cmp"
	"io"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/sirupsen/logrus"

	"fermata/protocol/text"
)

// listening guards the logger of the process, to which the library writes its warnings.
var listening sync.Mutex

// listener is a hook of logrus.
type listener struct{ heard []string }

func (*listener) Levels() []logrus.Level { return []logrus.Level{logrus.WarnLevel} }

func (l *listener) Fire(e *logrus.Entry) error {
	l.heard = append(l.heard, e.Message)
	return nil
}

// warningsOf returns what the library would have printed during work.
func warningsOf(work func()) []string {
	listening.Lock()
	defer listening.Unlock()
	var l listener
	log := logrus.StandardLogger()
	defer log.ReplaceHooks(log.ReplaceHooks(logrus.LevelHooks{logrus.WarnLevel: {&l}}))
	defer log.SetOutput(log.Out)
	log.SetOutput(io.Discard)
	work()
	return l.heard
}

// passOn keeps the library's warnings, apart from those of an old style.
func (r *report) passOn(warnings []string) {
	unset := regexp.MustCompile(`^The "(\w+)" variable is not set`)
	style := regexp.MustCompile(`obsolete|deprecated|YAML 1\.2`)
	for _, w := range slices.Compact(slices.Sorted(slices.Values(warnings))) {
		if m := unset.FindStringSubmatch(w); m != nil {
			at := r.search(`\$(` + m[1] + `\b|\{` + m[1] + `\})`)
			r.warnings = append(r.warnings, at.problem(nil, "the variable "+m[1]+" is not set, so it is empty"))
		} else if !style.MatchString(w) {
			r.warn(nil, "%s", w)
		}
	}
}

// isRepeated reports whether an error of the library is of a kind that our own checks find, too.
func isRepeated(err error) bool {
	const kinds = `additional properties|false schema|undefined|neither an image|cycle detected|must be unique|` +
		`already mounted|must start either`
	return regexp.MustCompile(kinds).MatchString(err.Error())
}

// objection finds the lines of the library's errors, which only their texts tell.
func (r *report) objection(err error) {
	if several, are := err.(interface{ Unwrap() []error }); are {
		for _, one := range several.Unwrap() {
			r.objection(one)
		}
		return
	}
	said := strings.Join(strings.Fields(strings.TrimSuffix(err.Error(), ": invalid compose project")), " ")
	if m := regexp.MustCompile(`^failed to parse (.+?): (.*)`).FindStringSubmatch(said); m != nil {
		r.unreadable(m[1], m[2])
		return
	}
	said = regexp.MustCompile(`^validating .+?: |^decoding failed due to .+?: `).ReplaceAllString(said, "")
	said = regexp.MustCompile(`(interval|timeout|_period) must be a string`).
		ReplaceAllString(said, "$1 needs a unit, as in 30s")
	r.problems = append(r.problems, r.subject(said).problem(nil, text.Clip(said, 500)))
}

// subject returns the value that a message is about.
func (r *report) subject(said string) node {
	if m := regexp.MustCompile(`required variable (\w+)`).FindStringSubmatch(said); m != nil {
		return r.search(`\$\{` + m[1] + `:?\?`)
	}
	if m := regexp.MustCompile(`(?:open|stat) (.+): no such file`).FindStringSubmatch(said); m != nil {
		return r.search(regexp.QuoteMeta(filepath.Base(m[1])))
	}
	if m := regexp.MustCompile(`^cannot extend service "(.+?)"`).FindStringSubmatch(said); m != nil {
		return r.find(serviceKey(m[1], "extends"))
	}
	const sections = `(?:^|[ '])(service|network|volume|secret|config)(?:s[.\[]| ")([\w.\[\]-]+)`
	if m := regexp.MustCompile(sections).FindStringSubmatch(said); m != nil {
		return r.find(key{m[1] + "s"}.to(regexp.MustCompile(`[\w-]+`).FindAllString(m[2], -1)...))
	}
	if parts := strings.Split(said, ": "); len(parts) > 1 { // as in "invalid hostPort: VALUE"
		return r.search(regexp.QuoteMeta(strings.Trim(parts[1], `"'`)))
	}
	return r.find(nil)
}

// unreadable reports a file that is not YAML.
func (r *report) unreadable(name, reason string) {
	var f *file
	if i := slices.IndexFunc(r.files, func(f *file) bool { return f.name == name }); i >= 0 {
		f = r.files[i]
	} else {
		content, _ := readFile(name) // reason will do
		f = parseFile(name, content)
	}
	at := node{file: f}
	if found := f.syntax.Problems(name).List; len(found) > 0 {
		at.line, reason = found[0].Line, found[0].Text
	} else if m := regexp.MustCompile(`.*line (\d+): (.*)`).FindStringSubmatch(reason); m != nil {
		at.line, _ = strconv.Atoi(m[1]) // it has only digits
		reason = m[2]
	}
	at.line = cmp.Or(at.line, 1)
	r.problems = append(r.problems, at.problem(nil, reason))
}
