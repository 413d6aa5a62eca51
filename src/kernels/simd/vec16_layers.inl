// What layers compute for each single value, over V. The CPU's kernels and the GPU's both include
// this, after vec16_math.inl. rows/row_ops.h and recurrent/recurrent.h have the formulas.

inline V Silu(V g) { return Mul(g, Logistic(g)); }

// 0.5 g (1 + tanh(t)) = g / (1 + e^-2t): no tanh, so nothing cancels for small or negative g.
// 2t = g (a + b g^2) with a = 2 sqrt(2/pi), b = 0.044715 a.
inline V GeluTanh(V g) {
  const V inner = Fma(Mul(g, g), Set1(0.0713548162726f), Set1(1.59576912161f));
  return Mul(g, Logistic(Mul(g, inner)));
}

inline V SiluGated(V g, V u) { return Mul(Silu(g), u); }
inline V GeluGated(V g, V u) { return Mul(GeluTanh(g), u); }
inline V SigmoidGated(V g, V u) { return Mul(u, Logistic(g)); }
inline V SquaredRelu(V u) { return Mul(Max(Zero(), u), Max(Zero(), u)); }

// Min and Max return their second argument if that is NaN.
inline V ClampedSiluGated(V g, V u) {
  g = Min(Set1(7.0f), g);
  u = Max(Set1(-7.0f), Min(Set1(7.0f), u));
  return Mul(Mul(g, Logistic(Mul(g, Set1(1.702f)))), Add(u, Set1(1.0f)));
}

// ln(1 + e^x) = max(x, 0) + 2 artanh(s), with s = e / (2 + e) and e = e^-|x|. Since s <= 1/3, the
// first term of the series that is left out is below 2e-9 of the sum.
inline V Softplus(V x) {
  const V e = Exp(NegAbs(x));
  const V s = Div(e, Add(Set1(2.0f), e));
  const V z = Mul(s, s);
  V series = Set1(2.0f / 15.0f);
  for (int n = 13; n > 0; n -= 2) series = Fma(series, z, Set1(2.0f / static_cast<float>(n)));
  return Fma(series, s, Max(Zero(), x));
}

inline V DecayOf(V rate, V step) {
  const V exponent = Mul(rate, step);
  return Select(Less(exponent, Set1(-40.0f)), Zero(), Exp(exponent));
}

// What one token makes of a cell of a state. Replaying and advancing must round alike.
inline V Updated(V cells, V decay, V key, V update) { return Fma(key, update, Mul(cells, decay)); }
inline V Settled(V cells) { return Select(Less(Set1(-0x1p-64f), NegAbs(cells)), Zero(), cells); }
