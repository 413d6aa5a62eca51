// Included inside an anonymous namespace, after vec16_*.inl.

// sum += a * b. An instruction set may have an overload that keeps `sum` in its registers.
template <typename Vector>
inline void AddProduct(Vector& sum, Vector a, Vector b) {
  sum = Fma(a, b, sum);
}
