package compose

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/compose-spec/compose-go/v2/consts"
	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/types"

	"fermata/internal/yamlwalk"
	"fermata/protocol/typed"
)

// projectVariables returns those that the files can refer to. The environment wins over .env.
func (r *reading) projectVariables(dir string, environ []string) (types.Mapping, error) {
	own, files := types.NewMapping(environ), r.flags.EnvFiles
	if named := own["COMPOSE_ENV_FILES"]; len(files) == 0 && named != "" {
		files = strings.Split(named, ",")
	}
	disabled, _ := strconv.ParseBool(own[consts.ComposeDisableDefaultEnvFile]) // it is mostly empty
	usual := filepath.Join(dir, ".env")
	if info, err := os.Stat(usual); len(files) == 0 && !disabled && err == nil && !info.IsDir() {
		files = []string{usual}
	}
	read := types.Mapping{}
	for _, name := range files {
		if err := r.readVariables(types.EnvFile{Path: name}, read, own); err != nil {
			return nil, fmt.Errorf("read variables: %w", err)
		}
	}
	return own.Merge(read), nil
}

// readVariables adds those of a file to a mapping. Its values may refer to known ones, and to earlier ones.
func (r *report) readVariables(f types.EnvFile, into, known types.Mapping) error {
	data, err := readFile(f.Path)
	if err != nil {
		return err
	}
	text := strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(typed.Text(data)))
	refuse := func(line int, why string) {
		r.problems = append(r.problems, yamlwalk.Problem{File: f.Path, Line: line, Text: why})
	}
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimLeft(line, " \t")
		switch name, value, has := strings.Cut(line, "="); {
		case line == "" || line[0] == '#':
		case !utf8.ValidString(line) || strings.ContainsRune(line, 0):
			refuse(i+1, "is not text in UTF-8; save the file with that encoding")
			return nil
		case f.Format != "raw":
		case has:
			into[name] = value
		default:
			if value, has = known[name]; has {
				into[name] = value
			}
		}
	}
	if f.Format == "raw" {
		return nil
	}
	// Without the last line's end, the library misreads a name that stands alone.
	if err := dotenv.ParseWithFormat(strings.NewReader(text+"\n"), f.Path, into, known.Resolve, f.Format); err != nil {
		m := regexp.MustCompile(`(?s)^(?:failed to read .*?: )?(?:line (\d+): )?(.*)`).FindStringSubmatch(err.Error())
		line, _ := strconv.Atoi(m[1]) // it may be missing
		why := strings.TrimSpace(m[2])
		if value, is := strings.CutPrefix(why, "unterminated quoted value "); is { // it may be a password
			line, why = 1+strings.Count(text[:max(strings.LastIndex(text, value), 0)], "\n"), "a quote is not closed"
		}
		why, _, _ = strings.Cut(why, " in variable name ") // the whole line follows
		refuse(max(line, 1), why)
	}
	return nil
}

// environment returns the variables of a service, as NAME=VALUE. A name alone unsets that of the image.
func (r *reading) environment(s types.ServiceConfig) (all []string) {
	own := s.Environment.Resolve(r.model.Environment.Resolve)
	read, known := types.Mapping{}, r.model.Environment.Clone().Merge(own.ToMapping())
	for _, f := range s.EnvFiles {
		if err := r.readVariables(f, read, known); err != nil && (bool(f.Required) || !errors.Is(err, fs.ErrNotExist)) {
			r.refuse(serviceKey(s.Name, "env_file"), "%v", err)
		}
	}
	merged := read.ToMappingWithEquals().OverrideBy(own)
	for _, name := range slices.Sorted(maps.Keys(merged)) {
		if value := merged[name]; value != nil {
			name += "=" + *value
		}
		all = append(all, name)
	}
	return all
}
