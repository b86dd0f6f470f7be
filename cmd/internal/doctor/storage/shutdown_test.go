package storage

import (
	"errors"
	"strings"
	"testing"

	"fermata/cmd/internal/doctor"
)

func TestJudgeShutdown(t *testing.T) {
	const shared = `mnt-a\x2db.mount`
	const quoted = `"mnt-a\\x2db.mount"`
	for name, tc := range map[string]struct {
		own, remote unit // fermata-shutdown.service and remote-fs.target
		want        doctor.Status
	}{
		"ordinary":          {remote: unit{"ActiveState": "active", "After": "x.target " + quoted}, want: doctor.OK},
		"nofail":            {remote: unit{"ActiveState": "active", "After": "x.target"}, want: doctor.Warn},
		"inactive target":   {remote: unit{"ActiveState": "inactive", "After": quoted}, want: doctor.Warn},
		"named in the unit": {own: unit{"LoadState": "loaded", "After": quoted}, want: doctor.OK},
		"masked":            {own: unit{"LoadState": "masked"}},
	} {
		t.Run(name, func(t *testing.T) {
			if tc.own == nil {
				tc.own = unit{"LoadState": "loaded", "After": "remote-fs.target"}
			}
			all := map[string]unit{
				shutdownUnit: tc.own, "remote-fs.target": tc.remote,
				"/": {"Id": "-.mount"}, "/mnt/a-b": {"Id": shared, "Conflicts": "umount.target"},
			}
			checks := judgeShutdown(func(names ...string) (units []unit, _ error) {
				for _, name := range names {
					units = append(units, all[name])
				}
				return units, nil
			}, []string{"/", "/mnt/a-b"})
			var got doctor.Check
			if len(checks) > 0 {
				got = checks[0]
			}
			if got.Status != tc.want || strings.HasSuffix(got.Remedy, "After="+shared) != (tc.want == doctor.Warn) {
				t.Errorf("%+v, want the status %q", got, tc.want)
			}
		})
	}
	silent := func(...string) ([]unit, error) { return nil, errors.New("no bus") }
	if checks := judgeShutdown(silent, nil); len(checks) != 1 || checks[0].Status != doctor.Warn {
		t.Errorf("without an answer of systemd: %+v", checks)
	}
}
