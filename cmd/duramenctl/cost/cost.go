// Package cost implements "duramenctl cost", which estimates the dollars per month of an installation.
// Command returns the command. It multiplies the results of Duramen's benchmarks by a workload and by
// prices, so it needs no server and no bucket.
package cost

import (
	"context"
	"flag"
	"fmt"
	"strconv"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/settings/duration"
)

// maxMeasuredSeries is the number of series in the largest run of the benchmarks for memory and ingestion.
const maxMeasuredSeries = million

// Command returns the cost command.
func Command() cli.Command {
	var s settings
	return cli.Command{
		Name: "cost", Args: "[flags]", Summary: "estimate the dollars per month for a number of series",
		Long: `Calculates the cost of machines, storage, bucket requests and traffic between zones.
The defaults of the -price flags are example list prices. Replace them with your own.
The defaults of the -measured flags are benchmark results. Your data can differ by a factor of 2 or more.
The output lists each input with its source, and the assumptions of the calculation.`,
		Example: "duramenctl cost -series=1e7 -retention=2y -pack-blocks-after=14d -price.bucket=0.015",
		NoArgs:  true, Flags: s.registerFlags, Run: s.run,
	}
}

type settings struct {
	target.Output

	inputs inputs
	flags  *flag.FlagSet
}

// report is the output of the command.
type report struct {
	bill

	// Extrapolated is true if no benchmark has run with as many series.
	Extrapolated bool         `json:"extrapolated"`
	Inputs       []inputValue `json:"inputs"`
	Assumptions  []string     `json:"assumptions"`
}

// inputValue is the value of a flag, in the syntax of the command line.
type inputValue struct {
	Flag   string `json:"flag"`
	Value  string `json:"value"`
	Source string `json:"source"`
}

func (s *settings) registerFlags(f *flag.FlagSet) {
	s.flags = f
	s.RegisterFormat(f)
	s.inputs.registerFlags(f)
}

func (s *settings) run(_ context.Context, env cli.Env, _ []string) error {
	if err := s.inputs.validate(); err != nil {
		return err
	}
	r := report{
		bill: estimate(&s.inputs), Extrapolated: s.inputs.series > maxMeasuredSeries,
		Inputs: s.inputValues(), Assumptions: s.inputs.assumptions(),
	}
	return s.Write(env, r, r.print)
}

// inputValues returns all inputs with their sources.
func (s *settings) inputValues() (values []inputValue) {
	given := map[string]bool{}
	s.flags.Visit(func(f *flag.Flag) { given[f.Name] = true })
	add := func(name, value, source string) {
		if given[name] {
			source = "command line"
		}
		values = append(values, inputValue{Flag: "-" + name, Value: value, Source: source})
	}

	in := &s.inputs
	add("zones", strconv.Itoa(in.zones), sourceWorkload)
	add("scrape-interval", duration.Text(in.scrapeInterval), sourceWorkload)
	add("retention", duration.RetentionText(in.retention), sourceWorkload)
	add("pack-blocks-after", duration.Text(in.packAfter), sourceWorkload)
	for _, p := range in.parameters() {
		add(p.name, strconv.FormatFloat(*p.value, 'f', -1, 64), p.source)
	}
	return values
}

// assumptions returns the assumptions that no flag changes.
func (in *inputs) assumptions() []string {
	all := []string{
		"The bucket has reached its retention. A month has 730 hours.",
		"Every node runs all roles. Each zone holds one replica of all series, and the bucket holds one in total.",
		"The load is constant. A replaced series adds one index entry to the bucket, and no chunk overhead.",
		"The default bytes per sample are from mostly idle targets at 15 seconds. Busy targets need more.",
		"Traffic to the bucket is free. Traffic of clients, load balancers, backups and discounts are not included.",
	}
	if in.series > maxMeasuredSeries {
		all = append(all, "The result is a linear extrapolation. Writes were measured up to 1 million series.")
	}
	if in.packAfter > 0 && !in.packs() {
		all = append(all, "No block is packed, because -pack-blocks-after is not shorter than -retention.")
	}
	return all
}

func (r *report) print(w cli.Text) {
	w.Row("ITEM", "QUANTITY", "DOLLARS PER MONTH")
	for _, i := range r.Items {
		w.Row(i.Name, fmt.Sprintf("%.0f %s", i.Quantity, i.Unit), fmt.Sprintf("%.2f", i.Dollars))
	}
	w.Row("Total", "", fmt.Sprintf("%.2f", r.Dollars))

	w.Linef("\nAssumptions:")
	for _, text := range r.Assumptions {
		w.Linef("- %s", text)
	}

	w.Linef("")
	w.Row("INPUT", "VALUE", "SOURCE")
	for _, v := range r.Inputs {
		w.Row(v.Flag, v.Value, v.Source)
	}
}
