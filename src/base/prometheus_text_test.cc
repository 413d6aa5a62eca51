#include "base/prometheus_text.h"

#include <gtest/gtest.h>

#include <array>
#include <cstdint>
#include <limits>

namespace kvasir {
namespace {

TEST(PrometheusText, KeepsEveryDigitOfACounterAndSpellsInfinityAsTheFormatDoes) {
  PrometheusText out;
  out.Counter("a_total", "Things", UINT64_MAX);
  out.Begin("b", MetricType::kGauge, "Levels");
  out.Sample(0.25, {{"x", "1"}, {"y", "2"}});
  out.Sample(true, {{"x", "2"}});
  out.Sample(std::numeric_limits<double>::infinity(), {{"x", "3"}});
  EXPECT_EQ(out.Take(), R"(# HELP a_total Things
# TYPE a_total counter
a_total 18446744073709551615
# HELP b Levels
# TYPE b gauge
b{x="1",y="2"} 0.25
b{x="2"} 1
b{x="3"} +Inf
)");
}

TEST(PrometheusText, TextCannotEndALabelOrALine) {
  PrometheusText out;
  out.Gauge("a", "One\n\"two\"", 1, {{"model", "x\"} 2\n\\"}});
  EXPECT_EQ(out.Take(), R"(# HELP a One\n"two"
# TYPE a gauge
a{model="x\"} 2\n\\"} 1
)");
}

TEST(PrometheusText, ABucketCountsAllValuesUpToItsBound) {
  PrometheusText out;
  out.Histogram("h", "Sizes", std::array{0.5, 2.0}, std::array<uint64_t, 2>{1, 3}, 6, 20.5,
                {{"m", "x"}});
  EXPECT_EQ(out.Take(), R"(# HELP h Sizes
# TYPE h histogram
h_bucket{m="x",le="0.5"} 1
h_bucket{m="x",le="2"} 4
h_bucket{m="x",le="+Inf"} 6
h_sum{m="x"} 20.5
h_count{m="x"} 6
)");
}

}  // namespace
}  // namespace kvasir
