package io.quipu.client;

import tools.jackson.databind.BeanDescription;
import tools.jackson.databind.DeserializationConfig;
import tools.jackson.databind.DeserializationContext;
import tools.jackson.databind.ValueDeserializer;
import tools.jackson.databind.deser.ValueDeserializerModifier;
import tools.jackson.databind.deser.std.DelegatingDeserializer;

/** Refuses data that lacks a constructor's primitive, which Jackson would read as 0 or false. */
final class RequiredPrimitives extends ValueDeserializerModifier {
  @Override
  public ValueDeserializer<?> modifyDeserializer(
      DeserializationConfig config, BeanDescription.Supplier bean, ValueDeserializer<?> plain) {
    return bean.getBeanClass().isPrimitive() ? new Required(plain) : plain;
  }

  private static final class Required extends DelegatingDeserializer {
    Required(ValueDeserializer<?> plain) {
      super(plain);
    }

    @Override
    protected ValueDeserializer<?> newDelegatingInstance(ValueDeserializer<?> plain) {
      return new Required(plain);
    }

    @Override
    public Object getAbsentValue(DeserializationContext context) {
      return context.reportInputMismatch(this, "a field of type %s is missing", handledType());
    }
  }
}
