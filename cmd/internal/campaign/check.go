package campaign

import (
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"fermata/cmd/internal/campaign/scenario"
)

func newCheckCommand(o operator) *cobra.Command {
	var flags runFlags
	c := &cobra.Command{
		Use:   "check FILE",
		Short: "Find the mistakes in a campaign's file, and show its first plans",
		Long: `Read a campaign's file and its specification as "fermata campaign run" does, and
show the steps and the first plans. This needs no coordinator, and none of the
guests' files. With "checkpoint", the names of the guests are unknown, and are
not checked.`,
		Example: "  fermata campaign check lease.yaml --seed 7",
	}
	c.RunE = func(c *cobra.Command, args []string) error {
		in, err := flags.load(c, o, args)
		if err != nil {
			return o.listed("read campaign", err)
		}
		var guests []string
		f := in.file
		if f.HasSpec() {
			guests = scenario.GuestsOf(in.spec)
		}
		if f.Draw.Default {
			o.Env.Notice("these plans are examples; a run aims its faults by what the load does")
		}
		doc := preview{Name: f.Name, Plans: f.Plans(), Trials: f.Plans() * f.Repeat, Steps: stepsOf(f)}
		for number := 1; number <= min(f.Plans(), maxRows); number++ {
			p := f.Plan(number, guests)
			doc.First = append(doc.First, previewPlan{Number: number, Name: p.Name, Faults: p.Texts()})
		}
		return o.Print(doc)
	}
	flags.add(c)
	flags.takeTests(c)
	return o.Reads(c)
}

func stepsOf(f *scenario.File) (all []previewStep) {
	add := func(part string, steps ...scenario.Step) {
		for _, s := range steps {
			all = append(all, previewStep{Part: part, Text: s.String()})
		}
	}
	add("ready", f.Ready...)
	add("setup", f.Setup...)
	for _, name := range slices.Sorted(maps.Keys(f.Probes)) {
		add("probe "+name, f.Probes[name])
	}
	add("load", f.Load...)
	add("heal", f.Heal...)
	add("checks", f.Checks...)
	return all
}
