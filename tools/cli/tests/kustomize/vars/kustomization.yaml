resources: [base]
configurations: [fields.yaml]
namePrefix: test-
namespace: shop
